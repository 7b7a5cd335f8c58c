"""Collect the observations of plain `weave check`, in which each router checks its own host.

operation  message   keys
host       request   "s": true to ask only for the findings about settings, without probes; "p": true to run the
                     workload probes too, and to get the notes about what was not tested
           response  "g": findings; "i", "m", "r": settings (see `trace.messages`)
container  request   "n": the name of a container that is not on the weave network; "i": instead, the ids of attached
                     containers
           response  "g": the findings that say why, and a runtime that does not respond; for "i", those about the ids
alive      response  none; the response proves that the router is responsive
"""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.api.diagnosis.subjects import UNREACHABLE_HOSTS, with_workload
from weave.api.monitoring.flows import MAX_SINCE_S, FlowQuery
from weave.controllers.component import ComponentRegistry
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.rpc import Body, PeerMustRestartError, RpcChannel, call_all_hosts
from weave.diagnosis.categories import LINK
from weave.diagnosis.checks.host_check import HostChecker
from weave.diagnosis.checks.vip_check import probe_virtual_servers
from weave.diagnosis.collectors import CollectorBatch, CollectorSupervisor
from weave.diagnosis.facts import ArpReplies, ComparedHostSettings
from weave.diagnosis.findings.absent_containers import absent_container_findings
from weave.diagnosis.findings.dependencies import has_running_client
from weave.diagnosis.findings.hosts.mesh import hosts_possibly_off_on_purpose, mesh_findings, unreachable_hosts
from weave.diagnosis.findings.hosts.network import observe_usage, policy_denial_findings, summarise_mesh_size
from weave.diagnosis.findings.hosts.underlay import (
    default_route_findings,
    duplicate_address_findings,
    proxy_arp_findings,
    setting_mismatch_findings,
)
from weave.diagnosis.findings.names import stale_record_findings
from weave.diagnosis.observations import AddressObservations, NetworkObservations
from weave.diagnosis.paths.address_check import FLOWS_S, AddressChecker, Flows
from weave.diagnosis.render.display import sort_by_severity
from weave.diagnosis.results import PathCheckResult
from weave.diagnosis.status import Endpoint, Peer, RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint
from weave.diagnosis.trace.messages import (
    MAX_TEXT,
    decode_findings,
    decode_host_settings,
    encode_findings,
    encode_host_settings,
)
from weave.diagnosis.trace.path import TracedFlow
from weave.errors import WeaveError
from weave.mesh.service import MeshService
from weave.model.names import PeerName, disambiguate_nicknames
from weave.model.versions import is_too_old
from weave.system.concurrency import gather
from weave.wire import Plain, expect_list, expect_str

TIMEOUT_S = 6.0
"""The timeout for other hosts. Most hosts respond within two seconds, but an overloaded host needs longer."""
EXTRA_TIMEOUT_S = 14.0
"""The timeout extension for a router that answered the liveness request and may have many containers to check."""
COLLECT_S = 17.0
"""The timeout for a host's collectors. With `STOP_S`, it is less than the time for which the initiator waits."""
COLLECT_SETTINGS_S = 4.0
"""The same for a request for only the settings, for which the initiator waits `SUSPECTS_S`."""
SUSPECTS_S = 5.0
"""The timeout for the hosts on a failing path to report their settings."""
STOP_S = 2.0
"""How long a runtime may still list a container as running after that container has left its networks."""
MAX_CONTAINER_IDS = 64


HostCheck = Callable[[RouterStatus], Awaitable[list[Finding]]]
"""A check that each host runs for its own containers."""


class HostCheckResponse(NamedTuple):
    """The findings and settings of another host."""

    findings: Sequence[Finding]
    settings: ComparedHostSettings


@dataclass(slots=True)
class _LocalResult:
    """What the initiator finds on its own host."""

    findings: list[Finding] = field(default_factory=list)
    addresses: list[AddressObservations] = field(default_factory=list)
    settings: dict[Host, ComparedHostSettings] = field(default_factory=dict)
    arp_replies: dict[Host, ArpReplies] = field(default_factory=dict)


class _RemoteResults(NamedTuple):
    """The outcome of the requests to the other hosts."""

    responses: Mapping[Host, HostCheckResponse]
    unresponsive: Sequence[Host]
    must_restart: Sequence[Host]


class NetworkChecker:
    """Checks this host, and asks the other routers to check their hosts."""

    def __init__(
        self,
        *,
        mesh: MeshService,
        calls: RpcChannel,
        status: Callable[[], RouterStatus],
        host_checker: HostChecker,
        collectors: CollectorSupervisor,
        host_checks: Mapping[str, HostCheck],
        workload_probes: Mapping[str, HostCheck],
        initiator_probes: Mapping[str, HostCheck],
        addresses: AddressChecker,
        flows: Flows,
        components: ComponentRegistry,
        inventory: RuntimeInventory,
    ) -> None:
        self._mesh = mesh
        self._rpc = calls
        self._cached_status = status
        self._host_checker = host_checker
        self._collectors = collectors
        self._host_checks = host_checks
        """The checks by what they examine, such as `the traffic`."""
        self._initiator_probes = initiator_probes
        """The workload probes that only the initiator runs."""
        self._address_checker = addresses
        self._workload_probes = workload_probes
        """The checks that connect from or to applications. They run only if an operator has asked for the check."""
        self._query_flow_reports = flows
        self._components = components
        self._inventory = inventory

    async def _inspect_containers(self, host: Host) -> list[Finding]:
        return [replace(finding, host=host) for finding in await self._components.inspect_containers()]

    async def _check_settings(self, status: RouterStatus) -> list[Finding]:
        async with self._collectors.open_batch(status.host, COLLECT_SETTINGS_S) as batch:
            return [*await self._host_checker.check_settings(status, batch), *batch.failures]

    async def read_suspects(self, hosts: Collection[Host]) -> list[Finding]:
        """Return the findings about the settings of some hosts, and about those hosts that are unreachable."""
        status = self._cached_status()
        suspects = [
            finding
            for finding in mesh_findings(status)
            if (finding.other_host or finding.host) in hosts or finding.has_code(codes.LAN_UNREACHABLE)
        ]

        async def read(peer: Peer) -> list[Finding]:
            with trio.move_on_after(SUSPECTS_S), suppress(WeaveError):  # the symptoms are reported without a cause
                if peer.is_local:
                    return await self._check_settings(status)
                body = await self._rpc.call(peer.name, {"o": "host", "s": True})
                return decode_findings(body, peer.host, status)
            return []

        peers = [peer for peer in status.peers if peer.is_reachable and peer.host in hosts]
        return [*suspects, *(finding for findings in await gather(read, peers) for finding in findings)]

    async def find_absent_containers(self, name: str) -> list[Finding]:
        """Ask each host whether its runtime has a stopped or unattached container with a name."""
        findings = await self._query_containers({"o": "container", "n": name}, self._cached_status().peers)
        return [finding for finding in findings if not finding.has_code(codes.RUNTIME_UNRESPONSIVE)]

    async def find_unknown_hosts(self) -> list[Finding]:
        """Return the findings about unreachable hosts, and about runtimes that do not respond."""
        status = self._cached_status()
        unreachable = [finding for finding in mesh_findings(status) if finding.has_code(*UNREACHABLE_HOSTS)]
        return [*unreachable, *await self._query_containers({"o": "container", "n": ""}, status.peers)]

    async def read_container_warnings(self, endpoints: Collection[Endpoint]) -> list[Finding]:
        """Return what the hosts of some containers report about those containers."""
        owners = {endpoint.peer for endpoint in endpoints}
        request: Mapping[str, Plain] = {
            "o": "container",
            "n": "",
            "i": [*sorted({endpoint.container_id for endpoint in endpoints})[:MAX_CONTAINER_IDS]],
        }
        return await self._query_containers(
            request, [peer for peer in self._cached_status().peers if peer.name in owners]
        )

    async def _query_containers(self, request: Mapping[str, Plain], peers: Sequence[Peer]) -> list[Finding]:
        async def ask(peer: Peer) -> list[Finding]:
            with trio.move_on_after(SUSPECTS_S), suppress(WeaveError):  # the caller reports the name as unknown
                body = await (
                    self.handle_container_request(request) if peer.is_local else self._rpc.call(peer.name, request)
                )
                return decode_findings(body, peer.host, self._cached_status())
            return []

        reachable = [peer for peer in peers if peer.is_reachable]
        return [finding for findings in await gather(ask, reachable) for finding in findings]

    async def handle_container_request(self, request: Body) -> Mapping[str, Plain]:
        """Respond to a router with the findings about local containers."""
        name, status = expect_str(request.get("n"), "a name", max_len=MAX_TEXT), self._cached_status()
        if ids := expect_list(request.get("i", []), "container ids", max_len=MAX_CONTAINER_IDS):
            findings = self._components.check_only_findings()
            about = [finding for finding in findings if finding.container and finding.container.container_id in ids]
            return encode_findings(about)
        failures = await self._list_runtime_failures(status.host)
        unresponsive = [failure for failure in failures if failure.has_code(codes.RUNTIME_UNRESPONSIVE)]
        if unresponsive or not name:
            return encode_findings(unresponsive)
        containers = await self._inventory.list_containers(includes_stopped=True)
        attached = {endpoint.container_id for endpoint in status.endpoints if endpoint.is_local}
        return encode_findings([*absent_container_findings(status.host, name, containers, attached, failures)])

    async def _list_runtime_failures(self, host: Host) -> list[Finding]:
        try:
            return [replace(failure, host=host) for failure in await self._inventory.list_failures()]
        except WeaveError as exc:
            return [codes.ADDRESS_NOT_TESTED.finding(host, target="the container runtime", error=exc)]

    async def _check_runtime(self, status: RouterStatus) -> list[Finding]:
        """Return the runtime's failures. The runtime cannot see whether a container that has ended had clients."""

        async def confirm(failure: Finding) -> Finding | None:
            if failure.container is None or Qualifier.UNUSED not in failure.qualifiers:
                return failure
            query = FlowQuery(destination=failure.container.workload or failure.container.name, since_s=MAX_SINCE_S)
            is_used = has_running_client(status, await self._query_flow_reports(query))
            return replace(failure, qualifiers=failure.qualifiers - {Qualifier.UNUSED}) if is_used else None

        return [*filter(None, await gather(confirm, await self._list_runtime_failures(status.host)))]

    async def _read_component_findings(self) -> Sequence[Finding]:
        """Return the findings of the router's components, but not those of a site's container that is just stopping."""
        findings = self._components.check_only_findings()
        if not any(finding.has_code(codes.SITE_NO_SHARED_NETWORK) for finding in findings):
            return findings
        await trio.sleep(STOP_S)
        return self._components.check_only_findings()

    async def _find_local_problems(
        self, status: RouterStatus, batch: CollectorBatch, *, is_initiator: bool, probes_workloads: bool
    ) -> tuple[list[Finding], list[AddressObservations]]:
        """Return this host's findings. The initiator also probes service IPs and VIPs."""
        servers, host = self._components.virtual_servers() if is_initiator else [], status.host
        addresses: list[AddressObservations] = []

        async def probe_path(src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> Sequence[PathCheckResult]:
            return (await self._address_checker.check_with_retry([(src, dst)], flow, is_thorough=False)).paths

        async def probe_workloads(probe: HostCheck) -> list[Finding]:
            # The initiator attributes each finding of a response to the responding host.
            return [finding if is_initiator else finding.reported_by(host) for finding in await probe(status)]

        async def probe_addresses() -> list[Finding]:
            probed, untested = await probe_virtual_servers(status, servers, probe_path)
            addresses.extend(probed)
            return untested

        jobs: dict[str, Callable[[], Awaitable[list[Finding]]]] = {
            **{what: partial(check, status) for what, check in self._host_checks.items()},
            "the container runtime": partial(self._check_runtime, status),
            "the services": probe_addresses,
        }
        if probes_workloads:
            jobs |= {what: partial(probe_workloads, probe) for what, probe in self._workload_probes.items()}
            jobs |= {what: partial(probe, status) for what, probe in self._initiator_probes.items() if is_initiator}
            jobs["the containers' configuration"] = partial(self._inspect_containers, host)
        started = [batch.start(what, job, ()) for what, job in jobs.items()]
        checked = await self._host_checker.check_host(status, batch, is_initiator=is_initiator)
        for findings in started:
            checked += await findings()
        checked += [
            replace(finding, host=finding.host and host)
            for finding in await self._read_component_findings()
            if finding.host or is_initiator
        ]
        service_ips = {str(server.address) for server in self._components.virtual_servers()}
        return [*checked, *stale_record_findings(status, service_ips)], addresses

    async def observe_network(self, *, probes_workloads: bool = False) -> NetworkObservations:
        """Collect the observations of all hosts."""
        status, outdated = self._cached_status(), self._list_outdated_hosts()
        host = status.host
        local = _LocalResult()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(self._check_initiator, status, local, probes_workloads=probes_workloads))
            remote = await self._query_hosts(status, outdated, probes_workloads=probes_workloads)
        remote_settings = {name: response.settings for name, response in remote.responses.items()}
        all_settings = {**local.settings, **remote_settings}
        own = [with_workload(finding, status.workloads) for finding in local.findings]
        reported = [*own, *(row for response in remote.responses.values() for row in response.findings)]
        failing = {*remote.unresponsive, *unreachable_hosts(status), *_hosts_with_link_faults(reported)}
        findings = [
            *reported,
            *setting_mismatch_findings(host, local.settings[host], remote_settings),
            *duplicate_address_findings(host, local.arp_replies, all_settings, failing, reported),
            *proxy_arp_findings(host, local.arp_replies, all_settings, failing),
            *default_route_findings(status.vip_owners, all_settings),
            *(codes.ROUTER_UNRESPONSIVE.finding(name, other_host=host, host=name) for name in remote.unresponsive),
            *(codes.ROUTER_MUST_RESTART.finding(name, host=name) for name in remote.must_restart),
            *(codes.ROUTER_OUTDATED.finding(name, host=name) for name in sorted(outdated)),
        ]
        unused = hosts_possibly_off_on_purpose(status)
        missed = [name for name in unreachable_hosts(status) if name not in unused]
        return NetworkObservations(
            findings,
            checked_hosts=[host, *remote.responses],
            unresponsive_hosts=[*remote.unresponsive, *remote.must_restart, *missed],
            summary=summarise_mesh_size(status, 1 + len(remote.responses)),
            addresses=local.addresses,
            usage=observe_usage(status, self._components.virtual_servers()),
        )

    async def _check_initiator(self, status: RouterStatus, result: _LocalResult, *, probes_workloads: bool) -> None:
        async with self._collectors.open_batch(status.host, COLLECT_S) as batch:
            compared = self._host_checker.start_compared_settings(status, batch)
            scan = batch.start("the hosts' ARP replies", partial(self._host_checker.arp_scan_hosts, status), ())
            denials = batch.start("the denied connections", self._find_denials, ())
            findings, result.addresses = await self._find_local_problems(
                status, batch, is_initiator=True, probes_workloads=probes_workloads
            )
            result.settings[status.host] = await compared()
            result.arp_replies.update(await scan())
            result.findings = [*await denials(), *findings, *batch.failures]

    async def _find_denials(self) -> list[Finding]:
        with trio.move_on_after(FLOWS_S):
            return list(policy_denial_findings(await self._query_flow_reports(FlowQuery(only_denied=True))))
        return []

    async def _query_hosts(
        self, status: RouterStatus, outdated: Collection[Host], *, probes_workloads: bool
    ) -> _RemoteResults:
        must_restart: list[Host] = []

        async def query_host(peer: PeerName, nickname: str) -> HostCheckResponse | None:
            try:
                response = await self._query_host(Host(peer, nickname), probes_workloads=probes_workloads)
            except* PeerMustRestartError:
                must_restart.append(Host(peer, nickname))
                response = None
            return response

        peers = (peer for peer in status.peers if peer.is_reachable and not peer.is_local)
        targets = {peer.nickname: peer.name for peer in peers if peer.host not in outdated}
        replies, missing = await call_all_hosts(targets, query_host, TIMEOUT_S + EXTRA_TIMEOUT_S)
        responses = {Host(targets[name], name): reply for name, reply in sorted(replies.items()) if reply is not None}
        return _RemoteResults(responses, sorted(Host(targets[name], name) for name in missing), sorted(must_restart))

    def _list_outdated_hosts(self) -> list[Host]:
        """Return the older hosts that no handshake has refused: those behind a 4.0.0 router, or in another cluster."""
        meshes = filter(None, (self._mesh, self._mesh.inter_cluster_mesh))
        peers = [peer for mesh in meshes for peer in mesh.core.peers() if peer.reachable and is_too_old(peer.version)]
        nicknames = disambiguate_nicknames({peer.name: peer.nickname for peer in peers}, reachable=())
        return [Host(peer, nickname) for peer, nickname in nicknames.items()]

    async def _query_host(self, host: Host, *, probes_workloads: bool) -> HostCheckResponse:
        """Request another host's findings. Extend the timeout if that host's router answers a liveness query."""

        async def extend_deadline() -> None:
            await self._rpc.call(host.peer, {"o": "alive"})
            scope.deadline += EXTRA_TIMEOUT_S

        async with trio.open_nursery() as nursery:
            with trio.fail_after(TIMEOUT_S) as scope:
                nursery.start_soon(extend_deadline)
                body = await self._rpc.call(host.peer, {"o": "host", "p": probes_workloads})
            nursery.cancel_scope.cancel()
        return HostCheckResponse(decode_findings(body, host, self._cached_status()), decode_host_settings(body))

    async def handle_host_request(self, request: Body) -> Mapping[str, Plain]:
        """Respond to another router with the findings of this host."""
        status = self._cached_status()
        if request.get("s") is True:
            return encode_findings([*await self._check_settings(status), *status.warnings])
        probes_workloads = request.get("p") is True
        async with self._collectors.open_batch(status.host, COLLECT_S) as batch:
            compared = self._host_checker.start_compared_settings(status, batch)
            findings, _ = await self._find_local_problems(
                status, batch, is_initiator=False, probes_workloads=probes_workloads
            )
            settings = await compared()
        return {
            **encode_findings(sort_by_severity([*findings, *batch.failures]), with_untested=probes_workloads),
            **encode_host_settings(settings),
        }


def _hosts_with_link_faults(findings: Sequence[Finding]) -> set[Host]:
    faults = [
        finding
        for finding in findings
        if finding.category == LINK and not finding.has_code(codes.LINK_BEHIND_NAT, codes.LINK_NOT_DIRECT)
    ]
    return {host for fault in faults for host in (fault.host, fault.other_host)}
