"""Create the checkers and the tracer, and pass them the requests of API clients and other routers.

A request of another router names its operation in the key "o". The module that serves an operation lists its keys.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

import trio

from store import Store
from weave.api import codes
from weave.api.control import SecondaryInterfaceAttachment
from weave.api.diagnosis.check import CheckReport, pluralise
from weave.api.diagnosis.findings import UNCLASSIFIED, Finding
from weave.api.diagnosis.quotes import Quotes
from weave.api.diagnosis.subjects import Evaluation
from weave.api.diagnosis.trace import TraceReport
from weave.api.monitoring.samples import Sample, SampleKind
from weave.api.report import Report
from weave.api.text.completion import reject_secondary_ips
from weave.config.settings import Settings
from weave.controllers.component import Component, ComponentRegistry
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.rpc import CAPTURE, CHECK, TRACE, Body, Handler
from weave.defaults import NPC_SOCKET_NAME
from weave.diagnosis.bundles import BundleCollector
from weave.diagnosis.checks.disk_check import check_container_disks
from weave.diagnosis.checks.dns_intercept_check import DnsInterceptChecker
from weave.diagnosis.checks.docker_resolver_check import DockerResolverChecker
from weave.diagnosis.checks.guest_bridge_check import check_guest_bridges
from weave.diagnosis.checks.host_check import HostChecker
from weave.diagnosis.checks.network_check import NetworkChecker
from weave.diagnosis.checks.policy_check import PolicyCoverageChecker
from weave.diagnosis.checks.runtime_bridge_check import RuntimeBridgeChecker
from weave.diagnosis.checks.site_probes import Visits, observe_proxy_vips, observe_sites
from weave.diagnosis.collectors import CheckChannel, CollectorSupervisor
from weave.diagnosis.egress.checker import EgressChecker
from weave.diagnosis.egress.gateway import handle_gateway_request
from weave.diagnosis.findings.sites import backend_findings, list_backends_by_site
from weave.diagnosis.ingress.checker import IngressChecker
from weave.diagnosis.ingress.history import PortHistory
from weave.diagnosis.ingress.ports import handle_connect_request
from weave.diagnosis.judge.verdict import build_evaluation, build_report
from weave.diagnosis.kubernetes.cluster_check import ClusterChecker
from weave.diagnosis.kubernetes.service_check import KubeServiceChecker
from weave.diagnosis.observations import IngressProbe, NetworkObservations, Observations, SiteObservations
from weave.diagnosis.paths.address_check import AddressChecker, Flows
from weave.diagnosis.paths.capture import CaptureServer
from weave.diagnosis.paths.connection_check import ConnectionChecker
from weave.diagnosis.paths.dependencies import DependencyChecker
from weave.diagnosis.paths.lan_check import LanPathChecker
from weave.diagnosis.paths.name_check import NameChecker
from weave.diagnosis.paths.path_check import MAX_PROBES, PathChecker
from weave.diagnosis.paths.prober import ContainerProber
from weave.diagnosis.paths.query_check import QueryChecker
from weave.diagnosis.paths.startup_check import StartupChecker
from weave.diagnosis.quotes import QuoteReader
from weave.diagnosis.results import trace_to_json
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace.endpoints import find_endpoints
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.path import flow_with_target_port, parse_flow
from weave.diagnosis.trace.policy import NpcClient
from weave.diagnosis.trace.published import PublishedPortTracer, observe_without_probes
from weave.diagnosis.trace.tracer import Tracer
from weave.errors import LocalError
from weave.features.flows.probes import ProbeLog
from weave.mesh.service import MeshService
from weave.model.addresses import split_destination
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.names import PeerName
from weave.net.datapath import Datapath
from weave.net.model import DIRECT_DEVICE, DatapathConfig
from weave.system.recent import CachedResult
from weave.system.shared_readings import share_readings
from weave.wire import Plain, WireError


@dataclass(frozen=True, slots=True, kw_only=True)
class Dependencies:
    """What the diagnosis reads from the router."""

    settings: Settings
    mesh: MeshService
    linked: MultiClusterMeshView
    datapath: Datapath
    containers: AttachmentManager
    report: Callable[[], Report]
    is_gateway: Callable[[], bool]
    last_answered_name: Callable[[], str]
    last_unanswered_query: Callable[[float], tuple[str, int] | None]
    flows: Flows
    secondary_interfaces: Callable[[], Iterable[SecondaryInterfaceAttachment]]
    components: ComponentRegistry
    inventory: RuntimeInventory
    foreign_interfaces: Callable[[], Sequence[ForeignInterface]]
    probe_log: ProbeLog
    store: Store


class DiagnosisService:
    """Owns the checkers and the tracer, which query the kernel, weave-npc and other routers."""

    def __init__(self, router: Dependencies) -> None:
        self._router = router
        settings, components, containers = router.settings, router.components, router.containers
        self._cached_status = status = CachedResult(lambda: parse_status(router.report()))
        self._reader = reader = KernelStateReader(
            settings, router.datapath, containers, status, router.foreign_interfaces, router.probe_log
        )
        self._npc_client = NpcClient(settings.socket.with_name(NPC_SOCKET_NAME), is_expected=settings.expect_npc)
        self.tracer = Tracer(mesh=router.mesh, reader=reader, policy=self._npc_client, status=status)
        self._published_tracer = PublishedPortTracer(
            self.tracer, router.inventory, containers.attachments, router.foreign_interfaces
        )
        tunnels = (*DatapathConfig(PeerName(""), port=settings.vxlan_port).tunnel_device_names.values(), DIRECT_DEVICE)
        self._collectors = CollectorSupervisor()
        self._calls = calls = CheckChannel(router.mesh, CHECK, self._handle_check_request, 3 * MAX_PROBES)
        self._startup_checker = StartupChecker(calls, status, router.inventory, containers.attached_at_by_mac)
        self._capture_server = CaptureServer(router.linked, reader, status, tunnels)
        prober = ContainerProber(router.linked, calls, reader, self._capture_server, components, router.probe_log)
        self._name_checker = names = NameChecker(reader, self._npc_client, calls)
        self._path_checker = paths = PathChecker(self.tracer, prober, reader, calls, status, components, names)
        self._lan_checker = LanPathChecker(calls, paths, prober, self.tracer, status)
        self._address_checker = addresses = AddressChecker(paths, self._lan_checker, components, status, router.flows)
        kube_services = KubeServiceChecker(is_in_pod=settings.is_in_pod)
        queries = QueryChecker(names, addresses, kube_services, components)
        self._network_checker = self._build_network_checker(prober, queries, kube_services)
        self._connection_checker = ConnectionChecker(
            addresses, names, queries, kube_services, self._network_checker, components, status
        )
        self._dependency_checker = DependencyChecker(
            status=status,
            flows=router.flows,
            connections=self._connection_checker,
            names=names,
            network=self._network_checker,
            startup=self._startup_checker,
        )
        self._port_history = PortHistory(router.store)
        self._quote_reader = QuoteReader(
            calls=calls, status=status, inventory=router.inventory, has_password=bool(settings.passwords)
        )
        self._ingress_checker = self._build_ingress_checker()
        self.support_bundles = BundleCollector(settings, calls, router.report)
        self._finding_counts = Counter[tuple[str, str]]()
        self.rpc_channels = {TRACE: self.tracer.rpc, CHECK: calls, CAPTURE: self._capture_server.rpc}
        self.components = (
            Component(
                name="checks",
                tasks=(self.run,),
                metrics=self.metrics,
                rejected_message_counts=self.rpc_rejection_counts,
            ),
        )

    def _build_network_checker(
        self, prober: ContainerProber, queries: QueryChecker, kube_services: KubeServiceChecker
    ) -> NetworkChecker:
        router, reader, policy, paths = self._router, self._reader, self._npc_client, self._path_checker
        containers, status = router.containers, self._cached_status
        cluster = ClusterChecker(self.tracer, paths, self._address_checker, kube_services, self._startup_checker)
        coverage = PolicyCoverageChecker(
            policy,
            router.components,
            router.inventory,
            containers.attachments,
            router.foreign_interfaces,
            paths.list_listening_ports,
            lambda: containers.selector_keys,
        )
        host_checker = HostChecker(
            router.settings,
            reader,
            policy,
            status,
            router.is_gateway,
            router.last_answered_name,
            router.last_unanswered_query,
        )
        return NetworkChecker(
            mesh=router.mesh,
            calls=self._calls,
            status=status,
            host_checker=host_checker,
            collectors=self._collectors,
            host_checks={
                "the coverage of policies": coverage.check,
                "the containers' DNS": queries.check_local_resolvers,
                "the DNS process": DnsInterceptChecker(reader, containers.attachments).check,
                "the containers' traffic": paths.traffic_checker.check_local_containers,
                "the containers' disks": partial(check_container_disks, router.inventory),
                "the runtimes' bridges": RuntimeBridgeChecker(reader, router.inventory).check,
                "the bridges of VMs": check_guest_bridges,
            },
            initiator_probes={"the Kubernetes Services": cluster.check_services},
            addresses=self._address_checker,
            workload_probes={
                "Docker's resolver": DockerResolverChecker(reader, policy, router.flows).check,
                "the pod network": cluster.check_pod_network,
                "the egress rules": EgressChecker(self._calls, reader, prober, self.tracer).check,
            },
            flows=router.flows,
            components=router.components,
            inventory=router.inventory,
        )

    def _build_ingress_checker(self) -> IngressChecker:
        router = self._router
        return IngressChecker(
            calls=self._calls,
            status=self._cached_status,
            reader=self._reader,
            tracer=self.tracer,
            paths=self._path_checker,
            startup=self._startup_checker,
            components=router.components,
            inventory=router.inventory,
            foreign_interfaces=router.foreign_interfaces,
            is_gateway=router.is_gateway,
            probe_log=router.probe_log,
            history=self._port_history,
            flows=router.flows,
        )

    def rpc_rejection_counts(self) -> Counter[str]:
        """Return the number of dropped RPC messages, by reason."""
        return sum((calls.dropped_message_counts for calls in self.rpc_channels.values()), Counter[str]())

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Handle the requests of other routers until cancelled."""
        async with trio.open_nursery() as nursery:
            for calls in self.rpc_channels.values():
                nursery.start_soon(calls.run)
            nursery.start_soon(self._capture_server.expire_captures)
            nursery.start_soon(self._collectors.run)
            task_status.started()

    async def trace(self, source: str, destination: str, port: str | None) -> TraceReport:
        """Compare the desired and the actual state on the path between two endpoints."""
        self._cached_status.invalidate()
        destination, port = split_destination(destination, port)
        reject_secondary_ips(self._router.secondary_interfaces(), (source, destination))
        status = self._cached_status()
        flow = flow_with_target_port(status, destination, parse_flow(port))
        if (published := await self._published_tracer.trace(status, source, destination, flow)) is not None:
            return published.to_json()
        src, dst = find_endpoints(status, source, destination)
        src = await self._path_checker.choose_sender(src, dst, flow)
        return trace_to_json(await self.tracer.trace_both_directions(status, src, dst, flow))

    async def check(
        self,
        source: str | None,
        destination: str | None,
        port: str | None,
        *,
        repair: bool = True,
        record: bool = False,
    ) -> CheckReport:
        """Check all hosts, or the path between two endpoints. With `record`, include the observations."""
        with share_readings():
            observed = await self._observe(source, destination, port, repair=repair)
        report = build_report(observed, record=record)
        # The codes of newer routers must not add labels without a limit.
        known = codes.finding_types_by_code()
        self._finding_counts.update(
            (row["Code"] if row["Code"] in known else UNCLASSIFIED, row["State"]) for row in report["Findings"]
        )
        return report

    async def quote_containers(self, container_ids: Sequence[str], age_s: float) -> Quotes:
        """Return the states and logs of containers that a check, which began `age_s` ago, has found failing."""
        return await self._quote_reader.read(container_ids, age_s)

    async def accept_closed_port(self, target: str) -> None:
        """Accept that clients no longer reach the proxy at HOST:PORT."""
        await self._port_history.accept(self._cached_status(), self._calls, target)

    async def evaluate_network(self) -> Evaluation:
        """Check all hosts as `weave check` does, and return each finding with its subject."""
        self._cached_status.invalidate()
        with share_readings():
            return build_evaluation(await self._observe_network_and_sites())

    async def check_site(self, name: str, *, record: bool = False) -> CheckReport:
        """Request a site through each proxy, and probe the proxies' ports and external IPs."""
        with share_readings():
            return build_report(await self._observe_site(name), record=record)

    async def _observe_site(self, name: str) -> SiteObservations:
        self._cached_status.invalidate()
        started_at = trio.current_time()
        ingress: list[IngressProbe] = []
        unknown_hosts: list[Finding] = []

        async def find_unknown_hosts() -> None:
            unknown_hosts.extend(await self._network_checker.find_unknown_hosts())

        async def visit_site() -> None:
            ingress.extend(await self._ingress_checker.probe_all_hosts(name))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(find_unknown_hosts)
            nursery.start_soon(visit_site)
            servers = self._router.components.virtual_servers()
            site = await observe_proxy_vips(self._cached_status(), self._address_checker, servers, name)
        summary = f"{name}: {pluralise(sum(probe.is_served for probe in ingress), 'request')} answered"
        status = self._cached_status()
        symptoms = [
            *(probe.fault for probe in ingress if probe.fault),
            *backend_findings(name, list_backends_by_site(status).get(name, ()), status.find_host),
        ]
        dependencies = await self._dependency_checker.observe(symptoms, started_at)
        return replace(site, ingress=ingress, summary=summary, unknown_hosts=unknown_hosts, dependencies=dependencies)

    def metrics(self) -> list[Sample]:
        """Return the number of findings that checks on this host have reported, by code and severity."""
        return [
            Sample(
                "weave_check_findings_total",
                "Findings of `weave check` on this host.",
                SampleKind.COUNTER,
                count,
                (("code", code), ("severity", severity)),
            )
            for (code, severity), count in sorted(self._finding_counts.items())
        ]

    async def _observe(
        self, source: str | None, destination: str | None, port: str | None, *, repair: bool
    ) -> Observations:
        self._cached_status.invalidate()
        if source is None and destination is None:
            return await self._observe_network_and_sites()
        if source is None or destination is None:
            raise LocalError("specify both a source and a destination, or neither to check all hosts")
        destination, port = split_destination(destination, port)
        reject_secondary_ips(self._router.secondary_interfaces(), (source, destination))
        flow = replace(parse_flow(port), should_repair_datapath=repair)
        published = await self._published_tracer.trace(self._cached_status(), source, destination, flow)
        if published is None or not published.trace.policy_denials:
            probed = await self._ingress_checker.observe_port(source, destination, flow)
            if probed is not None:
                return probed
        if published is not None and (observed := observe_without_probes(published)) is not None:
            return observed
        return await self._connection_checker.observe_connection(source, destination, flow)

    async def _observe_network_and_sites(self) -> NetworkObservations:
        started_at = trio.current_time()
        sites: list[SiteObservations] = []
        visits = Visits()

        async def probe_sites() -> None:
            sites.extend(await observe_sites(self._cached_status(), self._path_checker, self._startup_checker, visits))

        async def visit_sites() -> None:
            visits.finish(await self._ingress_checker.probe_all_hosts())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(probe_sites)
            nursery.start_soon(visit_sites)
            network = await self._network_checker.observe_network(probes_workloads=True)
        symptoms = [
            *(probe.fault for probe in visits.probes if probe.fault),
            *(finding for site in sites for finding in site.findings),
            *network.findings,
        ]
        dependencies = await self._dependency_checker.observe(symptoms, started_at)
        return replace(network, sites=sites, ingress=visits.probes, dependencies=dependencies)

    async def _handle_check_request(self, request: Body) -> Mapping[str, Plain]:
        operation = str(request.get("o"))
        if operation in ("host", "ports") and not request.get("w"):  # the first request of a check
            self._cached_status.invalidate()
        if operation == "alive":
            return {}
        if operation == "container" and "e" in request:
            return await self._quote_reader.handle_request(request)
        handlers: Mapping[str, Handler] = {
            "accept": self._port_history.handle_accept_request,
            "host": self._network_checker.handle_host_request,
            "container": self._network_checker.handle_container_request,
            "starting": self._startup_checker.handle_request,
            "path": self._path_checker.handle_probe_request,
            "lan": self._lan_checker.handle_probe_request,
            "ports": self._path_checker.handle_listening_ports_request,
            "resolve": lambda body: self._name_checker.handle_resolve_request(self._cached_status(), body),
            "uplink": lambda body: handle_gateway_request(self._cached_status(), body),
            "snat": lambda body: handle_gateway_request(self._cached_status(), body),
            "ingress": self._ingress_checker.handle_request,
            "connect": lambda body: handle_connect_request(self._cached_status(), self._router.probe_log, body),
            "bundle": self.support_bundles.serve_chunk,
            "watch": self._capture_server.handle_capture_request,
            "count": self._capture_server.handle_capture_request,
        }
        if operation not in handlers:
            raise WireError("invalid diagnosis request: unknown operation")
        return await handlers[operation](request)

    async def policies_selecting_ip(self, address: str) -> Sequence[object] | None:
        """Return the policies that select the container with this IP; None if weave-npc does not run on this host."""
        return await self._npc_client.list_policies_selecting_ip(address)
