"""Create the router's components, start them in dependency order, and build the status report."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import SystemRandom
from typing import TYPE_CHECKING

import trio

from store import Store
from weave import __version__
from weave.api.control import ContainerAttachment
from weave.api.flows import FlowQuery, FlowReport
from weave.api.report import MODE_SLEEVE, Report
from weave.api.server.operations import Operation
from weave.config.settings import Settings
from weave.controllers.cni.server import CniServer
from weave.controllers.component import Component, ComponentRegistry
from weave.controllers.containers import endpoints
from weave.controllers.links.link_manager import PROVES
from weave.defaults import NPC_SOCKET_NAME
from weave.dns.labels import reverse_of
from weave.features.clusters import routes as cluster_routes
from weave.features.diagnosis.controller import LazyDiagnosis
from weave.features.docker import routes as docker_routes
from weave.features.docker.isolation import NetworkIsolation
from weave.features.docker.networks import Networks
from weave.features.egress import routes as egress_routes
from weave.features.egress.controller import EGRESS_IDENT, Egress
from weave.features.exports import routes as export_routes
from weave.features.flow_cache.controller import FlowCache
from weave.features.flows import routes as flow_routes
from weave.features.flows.collector import FlowCollector, flows_file
from weave.features.flows.controller import Flows
from weave.features.flows.endpoints import EndpointNames
from weave.features.flows.history_file import HistoryFile, history_path
from weave.features.hosts.controller import Hosts
from weave.features.networks.controller import SecondaryInterfaces
from weave.features.networks.pod_plugin import PodPlugin
from weave.features.networks.pods import PodInterfaces
from weave.features.podman.networks import PodmanNetworks
from weave.features.podman.plugin import NetavarkPlugin
from weave.features.podman.ports import PublishedPorts
from weave.features.policy_rollback import routes as policy_routes
from weave.features.policy_rollback.controller import PolicyChanges, journal_file
from weave.features.revocation import routes as revocation_routes
from weave.features.services import routes as service_routes
from weave.features.services.controller import Services
from weave.features.vip import routes as vip_routes
from weave.features.vip.feature import Vips
from weave.names import PeerName
from weave.net import Datapath, VxlanProver, use_gateways
from weave.net.containers.secondary_links import SecondaryLinks
from weave.router import report
from weave.router.clusters import JoinedClusters
from weave.router.controllers import Controllers
from weave.router.invitation import join_settings
from weave.router.metrics import kernel_metrics, sleeve_metrics
from weave.router.report_rows import NameRows
from weave.router.state import SelfState

if TYPE_CHECKING:
    from weave.features.bgp.controller import BgpSpeaker
    from weave.features.diagnosis.service import DiagnosisService
    from weave.features.docker.controller import DockerService
    from weave.features.revocation.controller import Revocations
    from weave.net import SecureLinks


class RouterComponents(Controllers):
    """Owns all components of a running router."""

    def __init__(
        self,
        settings: Settings,
        state: SelfState,
        store: Store,
        datapath: Datapath,
        psks: tuple[bytes, ...],
        secure: "SecureLinks | None",
        prover: VxlanProver,
    ) -> None:
        super().__init__(settings, state, store, datapath, psks, secure, prover)
        self.networks = Networks(self.disk, self.mesh, self.me)
        self.isolation = NetworkIsolation(
            self.networks, self.containers, settings.bridge, datapath.bridge_mac, lambda: self.exposure.exposed_subnets
        )
        self.vips = Vips(
            settings,
            self.mesh,
            self.me,
            self.disk,
            self.exposure,
            self.synced,
            lambda: [*self.endpoint_publisher.local(), *self.link_manager.endpoints()],
        )
        self.services = Services(
            settings,
            mesh=self.mesh,
            me=self.me,
            store=self.disk,
            synced=self.synced,
            datapath=datapath,
            ipam=self.ipam,
            address_manager=self.address_manager,
            reserve=self.announced_addresses_changed,
            name_registrar=self.name_registrar,
            exposure=self.exposure,
            containers=self.containers,
            vips=self.vips,
            endpoints=lambda: [*self.endpoint_publisher.local(), *self.link_manager.living_endpoints()],
        )
        self.egress = Egress(
            settings,
            mesh=self.mesh,
            me=self.me,
            store=self.disk,
            synced=self.synced,
            datapath=datapath,
            endpoint_publisher=self.endpoint_publisher,
            exposure=self.exposure,
            containers=self.containers,
            remote_endpoints=self.link_manager.endpoints,
            vips=self.vips.controller,
        )
        self.address_manager.reserved_idents[EGRESS_IDENT] = "is the egress gateway; use `weave egress`"
        self.clusters = JoinedClusters(self, state, self.networks, self.services)
        self.containers.on_attaching, self.containers.on_attached = self.egress.prepare, self._prepare_container
        self.bgp = self._bgp_speaker() if settings.bgp else None
        self.vips.drain.services = self.services.reports
        self.vips.drain.on_changed += [self.services.drain_host, *([] if self.bgp is None else [self.bgp.drain])]
        plugins = self._cni_plugins()
        self.secondary_interfaces = SecondaryInterfaces(
            self.disk, plugins, use_gateways, settings.socket, SecondaryLinks(), settings.plugin_mount_namespace
        )
        self.pods = PodInterfaces(self.disk, settings.nickname, expects_agent=settings.expect_agent)
        self.clusters.share_labels(self.pods)
        pod_plugin = PodPlugin(plugins["weave-net"], self.secondary_interfaces, self.pods)
        self.ports = PublishedPorts(self.disk, self.endpoint_publisher, datapath, settings)
        self.podman = PodmanNetworks(
            self.containers, self.endpoint_publisher, settings.ipalloc_default_subnet, self.networks.replace_podman
        )
        netavark = NetavarkPlugin(self._cni_settings(), plugins["weave-net"], self.address_manager, self.ports)
        self.cni = CniServer({**plugins, "weave-net": pod_plugin}, self.spool.forget, netavark.perform)
        self.docker = None if settings.docker is None else self._serve_docker(settings.docker)
        self._diagnosis = LazyDiagnosis(self._diagnosis_service)
        self.flow_cache = FlowCache(datapath.ports, settings.vxlan_port, enabled=settings.flow_cache)
        self.flows = Flows(
            self.mesh,
            settings.nickname,
            None if settings.no_flows else self._counting(),
            settings.dns_domain,
            self.services.reports,
        )
        self.policy_changes = PolicyChanges(journal_file(settings.database))
        self.hosts = Hosts(
            self.mesh,
            self.me,
            settings.bridge,
            targets=self.targets,
            store=self.disk,
            persister=self.persister,
            synced=self.synced,
            ring_owners=self._ring_owners,
            on_changed=self.endpoint_watch.advance,
        )
        self.revocations = self._revocations() if settings.passwords else None
        self._name_rows = NameRows()
        self.ready = False

    async def _prepare_container(self, attachment: ContainerAttachment) -> None:
        await self.clusters.prepare(attachment)
        await self.services.prepare(attachment)

    def prepare_restart(self) -> None:
        """Prepare to keep this host's VIPs while the router restarts.

        Do nothing if the link to any peer uses the sleeve (the userspace tunnel), unless the sleeve is a standalone
        process. The sleeve would stop with the router's pod, and the backends on that peer would be unreachable.
        """
        if self.settings.sleeve_apart or all(link.mode != MODE_SLEEVE for link in self.link_manager.links):
            self.vips.prepare_restart()

    def _bgp_speaker(self) -> "BgpSpeaker":
        from weave.features.bgp.anycast import Anycast  # imported late: few hosts use BGP
        from weave.features.bgp.controller import BgpSpeaker
        from weave.features.bgp.sources import RouteSources

        sources = RouteSources(self.ipam, self.endpoint_publisher, self.exposure, self.services, self.vips)
        return BgpSpeaker(
            self.settings.bgp,
            self.settings.bgp_asn,
            self.me,
            routes=sources.routes,
            host_addresses=self.datapath.addresses_by_stability,
            rng=SystemRandom(),
            ready=sources.wait_until_ready,
            anycast=Anycast(self.mesh, self.me),
        )

    def _revocations(self) -> "Revocations":
        from weave.features.revocation.controller import Revocations, Tunnels  # imported late: needs a password

        return Revocations(
            self.me,
            self.settings.passwords,
            [self.mesh, *filter(None, [self.inter_cluster])],
            self.disk,
            Tunnels(self.link_manager.set_psks, self.link_manager.remove_unknown),
            former_hosts=self.hosts.nicknames,
        )

    def _ring_owners(self) -> set[PeerName]:
        return {owner.peer for view in ([] if self.ipam is None else self.ipam.views()) for owner in view.owners}

    def _serve_docker(self, api_socket: Path) -> "DockerService":
        from weave.features.docker.controller import build_service

        return build_service(
            api_socket,
            self.settings,
            me=self.me,
            store=self.disk,
            datapath=self.datapath,
            address_manager=self.address_manager,
            containers=self.containers,
            name_registrar=self.name_registrar,
            networks=self.networks,
            isolation=self.isolation,
            secondary_interfaces=self.secondary_interfaces,
            used_addresses=self._used_addresses,
            gateways=lambda: self.exposure.gateways,
            define_service=partial(self.services.add, from_label=True),
        )

    async def remove_networks(self, force: bool) -> list[str]:
        """Remove this host's weave networks from Docker; return a message for the user about each network."""
        return [] if self.docker is None else await self.docker.remove_networks(force=force)

    @property
    def diagnosis(self) -> "DiagnosisService":
        """Return the service behind `weave check` and `weave trace`, which is loaded on first use."""
        return self._diagnosis.service()

    def _diagnosis_service(self) -> "DiagnosisService":
        from weave.features.diagnosis.service import DiagnosisService

        return DiagnosisService(
            self.settings,
            self.mesh,
            self.linked,
            self.datapath,
            self.containers,
            self.report,
            lambda: self.exposure.is_gateway,
            self._flows_now,
            self.secondary_interfaces.attachments,
            self.registry,
        )

    async def _flows_now(self, query: FlowQuery) -> Sequence[FlowReport]:
        return (await self.flows.report(query))["Flows"]

    def _counting(self) -> FlowCollector:
        settings, record_store = self.settings, self.record_store
        ends = EndpointNames(
            settings.ipalloc_range, settings.dns_domain, None if record_store is None else record_store.names
        )
        if record_store is not None:
            record_store.on_named = ends.renamed
            if settings.cluster is not None:
                ends.joined_names = lambda address: sorted(record_store.joined.names(reverse_of(address)))
        return FlowCollector(
            ends=ends,
            endpoints=self.all_endpoints,
            changes=self.endpoint_watch,
            nickname=settings.nickname,
            file=flows_file(settings.socket),
            memory=HistoryFile(history_path(settings.database), settings.nickname),
            policy_socket=settings.socket.with_name(NPC_SOCKET_NAME),
            cached=self.flow_cache.take_bytes,
        )

    def _other_components(self) -> Sequence[Component]:
        """Return the components that start after `_base_components`. They recover and start in list order."""
        return [
            self.synced.component,
            self.hosts.component,
            self.name_registrar.component,
            self.service_names.component,
            self.networks.component,
            Component(
                name="host on the network",
                recover=self.exposure.recover,
                tasks=(self.exposure.claim_unrecorded, self._masquerade_exemptions.run),
            ),
            Component(name="kernel", tasks=(self.datapath.run,), metrics=partial(kernel_metrics, self.datapath)),
            Component(
                name="containers",
                recover=self.containers.recovery.recover,
                tasks=(self.containers.collector.run, self.containers.recovery.claim_orphans),
                channels={endpoints.CHANNEL: self._endpoints_changed},
                findings=self.containers.findings,
            ),
            self.isolation.component,
            *self.vips.components,
            self.services.component,
            self.egress.component,
            *([] if self.bgp is None else [self.bgp.component]),
            Component(
                name="addresses for other plugins", recover=self.leases.recover, tasks=(self.leases.collector.run,)
            ),
            self.secondary_interfaces.component,
            self.pods.component,
            self.ports.component,
            self.podman.component,
            *self.clusters.components,
            self.link_manager.component,
            Component(name="proof of plain VXLAN", tasks=(self.prover.run,), features={PROVES: True}),
            self._direct_component(),
            self.multicast.component,
            Component(
                name="sleeve",
                tasks=(self.sleeve.run,),
                metrics=partial(sleeve_metrics, self.sleeve),
                warnings=lambda: [] if self.sleeve.failure is None else [self.sleeve.failure],
            ),
            *([] if self.revocations is None else [self.revocations.component]),
            Component(
                name="routes", tasks=(self.range_watch.reconciler.run,), warnings=lambda: self.range_watch.warnings
            ),
            self._diagnosis.component,
            self.flow_cache.component,
            self.flows.component,
            self.policy_changes.component,
            Component(name="container runtimes", tasks=(partial(self.spool.run, self.cni),)),
            *([] if self.docker is None else [self.docker.component]),
        ]

    async def start(self, nursery: trio.Nursery, host_lock: Component) -> None:
        """Recover the stored state and start every component."""
        base_components, other_components = (
            [host_lock, *self.clusters.base_components, *self._base_components()],
            self._other_components(),
        )
        self.registry = ComponentRegistry([*base_components, *other_components])
        self._connect()
        if self.revocations is not None:
            await self.revocations.load()
        await _start_tasks(nursery, base_components)
        self.mesh.connect(self.targets)
        if self.ipam is not None and not self.targets:
            self.ipam.assume_standalone()
        for component in other_components:
            if component.recover is not None:
                await component.recover()
        self._peers_changed()
        await _start_tasks(nursery, other_components)

    def report(self) -> Report:
        """Return the router's status report."""
        now, nicknames = trio.current_time(), self.mesh.core.nicknames()
        mtu = self.datapath.mtu
        tunnels = {} if self.secure is None else self.secure.qualities()
        rings = [] if self.ipam is None else [report.ipam_report(view) for view in self.ipam.views()]
        return {
            "Ready": self.ready,
            "Version": __version__,
            "Router": report.router_report(
                self.settings,
                self.mesh,
                self.link_manager,
                name=self.me,
                uid=self.uid,
                mtu=mtu,
                refused=self.registry.refused(),
                warnings=self.registry.warnings(),
                now=now,
            ),
            "IPAM": rings[0] if rings else None,
            "IPAM6": rings[1] if len(rings) > 1 else None,
            "DNS": None
            if self.name_servers is None or self.record_store is None
            else report.dns_report(
                self.name_servers.server, self.record_store, self.settings, self._name_rows.rows(self.record_store)
            ),
            "Endpoints": self.all_endpoints(),
            "Links": report.link_reports(
                self.link_manager.shown_links(),
                self.sleeve.statuses,
                tunnels,
                mtu,
                self.link_manager.mtu,
                self.link_manager.starting(),
            ),
            "Bridge": report.bridge_report(self.datapath, self.link_manager.mtu.explain(nicknames, now)),
            "FlowCache": self.flow_cache.report(),
            "SlowPaths": report.slow_paths(
                None if self.name_servers is None else self.name_servers.server,
                has_fast_sleeve=self.sleeve.has_fast_path,
            ),
            "BGP": [] if self.bgp is None else self.bgp.reports(),
            "Services": self.services.reports(),
            "Outside": self.vips.controller.reports(),
            "Egress": self.egress.reports(),
            "Drained": self.vips.controller.drained_hosts(),
            "Clusters": self.clusters.reports(),
        }

    def _connect(self) -> None:
        super()._connect()
        self.mesh.join_settings = lambda: join_settings(
            replace(self.settings, passwords=() if self.revocations is None else self.revocations.passwords),
            self.mesh.core.peers(),
        ).encode()
        if self.record_store is not None:
            self.record_store.network_of = self.networks.network_of
            self.networks.on_changed.append(self.record_store.networks_changed)
        self.exposure.on_addresses.append(lambda _addresses: self.isolation.changed())
        self.exposure.on_addresses.append(lambda _addresses: self.services.containers_changed())

    def _local_endpoints_changed(self) -> None:
        super()._local_endpoints_changed()
        self.isolation.changed()
        self.services.containers_changed()
        self.vips.dnat.containers_changed()
        self.egress.trigger()
        self.flow_cache.containers_changed()
        self.ports.containers_changed()
        self.podman.reconciler.trigger()
        self.clusters.containers_changed()


def feature_operations(components: RouterComponents) -> Sequence[Operation]:
    """Return the API operations of all features."""
    return [
        *flow_routes.operations(components.flows),
        *policy_routes.operations(components.policy_changes),
        *service_routes.operations(components.services),
        *vip_routes.operations(components.vips.load_balancers, components.vips.drain),
        *egress_routes.operations(components.egress),
        *cluster_routes.operations(components.clusters.controller),
        *revocation_routes.operations(
            components.revocations, components.mesh.invitations, components.clusters.controller
        ),
        *export_routes.operations(components.clusters.exports),
        *docker_routes.operations(components.networks.reports, components.remove_networks),
    ]


async def _start_tasks(nursery: trio.Nursery, components: Sequence[Component]) -> None:
    for component in components:
        for task in component.tasks:
            await nursery.start(task)
