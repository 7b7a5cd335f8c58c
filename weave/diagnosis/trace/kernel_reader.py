"""Read the kernel state of this host and its containers for `weave trace` and `weave check`."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.check import HopKind
from weave.api.diagnosis.findings import Finding
from weave.api.report import MODE_SLEEVE
from weave.config.settings import Settings
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.diagnosis.facts import (
    ContainerFacts,
    HostNetnsFacts,
    InterfaceState,
    ProcessFacts,
    RouteLookup,
    TcAndXfrmState,
    nsenter_prefix,
)
from weave.diagnosis.findings.containers import (
    container_display_name,
    dns_names_by_container,
    unread_container_findings,
)
from weave.diagnosis.findings.names import DnsResponse, ResolvConf
from weave.diagnosis.gather import kernel
from weave.diagnosis.gather.interfaces import scan_containers
from weave.diagnosis.gather.names import find_resolver_files
from weave.diagnosis.gather.process import find_process
from weave.diagnosis.gather.underlay import read_tc_and_xfrm_state
from weave.diagnosis.results import CapturePoint
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, link_to_host_of, underlay_ip_of
from weave.diagnosis.trace.path import PathKernelState, TracedFlow
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.features.flows.probes import Probe, ProbeLog, any_destination_of
from weave.model.addresses import IPAddress
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.protocols import DNS_PORT
from weave.net.datapath import Datapath
from weave.net.host.namespace import namespace, run_in_netns, run_in_netns_async
from weave.system.concurrency import gather
from weave.system.shared_readings import invalidate_readings

MAX_CONTAINERS = 100
"""The maximum number of containers that are checked per host for a route through a foreign interface."""


class ForeignRoute(NamedTuple):
    """A container's route through a foreign interface, whose gateway is this host."""

    interface: ForeignInterface
    source: IPAddress
    gateway: IPAddress


class KernelStateReader:
    """Reads the kernel, and runs jobs in the network namespaces of containers."""

    def __init__(
        self,
        settings: Settings,
        datapath: Datapath,
        containers: AttachmentManager,
        status: Callable[[], RouterStatus],
        foreign_interfaces: Callable[[], Sequence[ForeignInterface]],
        probe_log: ProbeLog,
    ) -> None:
        self._probe_log = probe_log
        self._settings = settings
        self._datapath = datapath
        self._attachment_manager = containers
        self._get_status = status
        self._list_foreign_interfaces = foreign_interfaces

    async def read_path_state(self, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> PathKernelState:
        """Return the kernel state that affects packets between two endpoints."""
        entries = (
            None
            if dst.overlay_endpoint is None
            else await self._datapath.next_hop(dst.address, dst.overlay_endpoint.mac)
        )
        device = "" if entries is None or entries.device is None else entries.device
        read_error, inside, netns, where = "", None, None, ""
        facts, inner_causes = None, TcAndXfrmState()
        is_external_reply = flow.is_return_path and flow.port > 0 and not (src.is_host or dst.is_on_overlay)
        try:
            if not src.is_host:
                where = str(self.netns_path_of(src))
                inside = await self._datapath.inspect(*_attachment_key(src), Path(where))
            netns = await self.run_in_endpoint_netns(
                src,
                partial(
                    kernel.read_netns_facts_for_destination,
                    dst.address,
                    flow.protocol,
                    0 if flow.is_return_path else flow.port,
                    # A client's rules may exempt the probes, which come from root.
                    reads_rules=not (flow.all_probes_succeeded and (flow.is_return_path or src.is_host)),
                    reads_sockets=flow.expects_local_listener,
                    server=(src.address, flow.port) if is_external_reply else None,
                ),
            )
            if not src.is_host:
                facts = await self._read_container_facts(src)
            if facts is not None and not flow.all_probes_succeeded:
                inner_causes = await self.run_in_endpoint_netns(
                    src, partial(read_tc_and_xfrm_state, (), [facts.interface], [src.address, dst.address])
                )
        except WeaveError as exc:
            read_error = str(exc)
        foreign = None if netns is None or flow.is_return_path else self.find_foreign_interface(src, dst, netns.route)
        return PathKernelState(
            inside,
            entries,
            read_error,
            src.is_host or self._datapath.are_admitted([src.address]),
            self._settings.route_subnets,
            netns,
            await self._read_host_netns_facts(src, dst, flow, foreign),
            self.bridge_port_of(dst) if dst.is_local else device,
            self._settings.vxlan_port,
            where,
            facts,
            not self._settings.no_source_guard,
            inner_causes,
            await self._read_sleeve_process(dst),
            TcAndXfrmState() if flow.all_probes_succeeded else await self._read_host_tc_and_xfrm(src, dst),
            foreign,
        )

    def find_foreign_interface(
        self, src: TraceEndpoint, dst: TraceEndpoint, route: RouteLookup
    ) -> ForeignInterface | None:
        """Return the foreign interface that a container's route to an external address uses, with the source IP."""
        if src.overlay_endpoint is None or dst.is_on_overlay or route.source is None:
            return None
        for interface in self._list_foreign_interfaces():
            if interface.container == src.overlay_endpoint.container_id and route.source in interface.addresses:
                return (
                    None
                    if route.device in ("lo", src.overlay_endpoint.interface)
                    else replace(interface, addresses=(route.source,))
                )
        return None

    async def read_foreign_default_routes(self, external: IPAddress) -> list[ForeignRoute]:
        """Return the containers' routes to an external address whose next hop is this host, on a foreign interface."""
        paths = {attachment.container: attachment.netns for attachment in self._attachment_manager.attachments()}
        interfaces = [
            (interface, path)
            for interface in self._list_foreign_interfaces()
            if (path := paths.get(interface.container)) is not None
        ][:MAX_CONTAINERS]
        return await trio.to_thread.run_sync(_read_foreign_routes, interfaces, external) if interfaces else []

    async def _read_sleeve_process(self, dst: TraceEndpoint) -> ProcessFacts | None:
        """Return the state of the sleeve process, if the link to the remote host is in sleeve mode."""
        if (link := link_to_host_of(self._get_status(), dst)) is None or link.mode != MODE_SLEEVE:
            return None
        return await trio.to_thread.run_sync(find_process, str(self._settings.sleeve_socket))

    async def _read_container_facts(self, endpoint: TraceEndpoint) -> ContainerFacts | None:
        if (attached := self._find_attachment(endpoint)) is None:
            return None
        inside = await self.run_in_endpoint_netns(endpoint, partial(kernel.read_interface_state, attached.interface))
        return (
            None
            if inside is None
            else self._build_container_facts(attached, endpoint.display_name, inside, kernel.device_mtus())
        )

    async def _read_host_tc_and_xfrm(self, src: TraceEndpoint, dst: TraceEndpoint) -> TcAndXfrmState:
        """Return causes of packet loss on this host."""
        underlay_ip = underlay_ip_of(self._get_status(), dst)
        ports, addresses = ([], []) if src.is_host else ([self.bridge_port_of(src)], [src.address])
        if dst.overlay_endpoint is None:
            addresses.append(dst.address)
        return await trio.to_thread.run_sync(
            read_tc_and_xfrm_state, [] if underlay_ip is None else [underlay_ip], ports, addresses
        )

    async def run_in_endpoint_netns[T](self, endpoint: TraceEndpoint, job: Callable[[], T]) -> T:
        """Run a job in the network namespace of an endpoint."""
        if endpoint.is_host:
            return await trio.to_thread.run_sync(job)
        with namespace(self.netns_path_of(endpoint)) as descriptor:
            return await run_in_netns_async(descriptor, lambda _: job())

    async def run_dns_probe(self, client: TraceEndpoint, query: Callable[..., DnsResponse]) -> DnsResponse:
        """Run a query of `gather.names` in an endpoint's network namespace. A denial of it counts as a probe."""
        probes: list[Probe] = []
        token = trio.lowlevel.current_trio_token()

        def log_probe(protocol: str, source_port: int) -> None:
            probes.append(Probe(protocol, source_port, any_destination_of(client.container), DNS_PORT))
            self._probe_log.add(probes[-1], trio.current_time())

        def on_bound(protocol: str, source_port: int) -> None:
            trio.from_thread.run_sync(log_probe, protocol, source_port, trio_token=token)

        response = await self.run_in_endpoint_netns(client, partial(query, on_bound=on_bound))
        for probe in () if response.is_unresponsive else probes:
            self._probe_log.discard(probe)
        return response

    async def resolv_conf(self, endpoint: TraceEndpoint) -> ResolvConf:
        """Return the resolver settings of a local container; they are empty if they cannot be read."""
        [conf] = await self.read_resolv_confs([endpoint])
        return conf

    async def read_resolv_confs(self, endpoints: Sequence[TraceEndpoint]) -> list[ResolvConf]:
        """Return `resolv_conf` for each of some local containers."""
        paths = {(row.container, row.interface): row.netns for row in self._attachment_manager.attachments()}

        def read(endpoint: TraceEndpoint) -> ResolvConf:
            path = paths.get(_attachment_key(endpoint))
            files = None if path is None else find_resolver_files(path, ())
            return ResolvConf() if files is None else files.resolv_conf

        return await trio.to_thread.run_sync(lambda: [*map(read, endpoints)])

    async def read_all_container_facts(self) -> tuple[list[ContainerFacts], list[Finding]]:
        """Return the state of the containers of this host, and the findings about those that could not be read."""
        names = dns_names_by_container(self._get_status(), self._get_status().peer_name)
        attachments = self._attachment_manager.attachments()
        scanned, errors = await trio.to_thread.run_sync(scan_containers, attachments, _read_interface_and_sockets)
        inspected = [(attachment, state) for attachment, state in scanned if state is not None]
        confirmed = await gather(lambda pair: _confirm_stuck_listeners(*pair), inspected)
        mtus = kernel.device_mtus()
        facts = [
            self._build_container_facts(attachment, container_display_name(attachment.container, names), inside, mtus)
            for (attachment, _), inside in zip(inspected, confirmed, strict=True)
        ]
        unknown = {attachment.container for attachment in attachments if attachment.netns is None}
        return facts, [*unread_container_findings(self._get_status().host, names, errors, unknown)]

    def _build_container_facts(
        self, attachment: ContainerAttachment, display_name: str, inside: InterfaceState, mtus: Mapping[str, int]
    ) -> ContainerFacts:
        port = self._datapath.host_veth_name_and_mac(attachment.container, attachment.interface)[0]
        return ContainerFacts(
            display_name,
            attachment.container,
            attachment.interface,
            str(attachment.netns),
            attachment.mac,
            frozenset(attachment.addresses),
            inside,
            (port, mtus.get(port, 0)),
        )

    def container_names_by_veth(self) -> dict[str, str]:
        """Return the container's name for each port of the bridge."""
        names = dns_names_by_container(self._get_status(), self._get_status().peer_name)
        return {
            self._datapath.host_veth_name_and_mac(attachment.container, attachment.interface)[
                0
            ]: container_display_name(attachment.container, names)
            for attachment in self._attachment_manager.attachments()
        }

    def mac_and_ips_by_bridge_port(self) -> dict[str, tuple[str, frozenset[IPAddress]]]:
        """Return the assigned MAC and addresses for each port of the bridge."""
        return {
            self._datapath.host_veth_name_and_mac(attachment.container, attachment.interface)[0]: (
                attachment.mac,
                frozenset(address.ip for address in attachment.addresses),
            )
            for attachment in self._attachment_manager.attachments()
        }

    def recent_drift_repair_findings(self) -> list[Finding]:
        """Return a trace step for each recent repair of datapath drift on this host."""
        now = trio.current_time()
        return [
            codes.REPAIRED.finding(
                component=repair.drifted_component, seconds=now - repair.repaired_at, text=repair.description
            )
            for repair in self._datapath.repairs.recent_repairs(now)
        ]

    async def repair_datapath(self) -> None:
        """Reconcile the datapath now, instead of at its next periodic resync."""
        with suppress(WeaveError):
            await self._datapath.reconcile()
        invalidate_readings()

    def bridge_port_of(self, endpoint: TraceEndpoint) -> str:
        """Return the bridge port of a local endpoint. For the host itself, return the bridge."""
        return (
            self._get_status().bridge.name
            if endpoint.is_host
            else self._datapath.host_veth_name_and_mac(*_attachment_key(endpoint))[0]
        )

    def bridge_port_by_capture_point(self, endpoint: TraceEndpoint) -> dict[CapturePoint, str]:
        """Return the capture point of a local endpoint, with the name of its bridge port."""
        point = CapturePoint(HopKind.BRIDGE) if endpoint.is_host else CapturePoint(HopKind.VETH, endpoint.display_name)
        return {point: self.bridge_port_of(endpoint)}

    def netns_path_of(self, endpoint: TraceEndpoint) -> Path:
        """Return the path of the network namespace of a container on this host."""
        attached = self._find_attachment(endpoint)
        if attached is None or attached.netns is None:
            raise EnvironmentFailure(
                "the container's network namespace is unknown, because the router restarted after "
                "the container was attached"
            )
        return attached.netns

    def is_attached(self, endpoint: TraceEndpoint) -> bool:
        """Return whether a local container is still attached, and its network namespace still exists."""
        attachment = self._find_attachment(endpoint)
        return attachment is not None and attachment.netns is not None and attachment.netns.exists()

    def nsenter_prefix(self, endpoint: TraceEndpoint) -> str:
        """Return the prefix that runs a host command in an endpoint's network namespace; empty for the host."""
        attachment = self._find_attachment(endpoint)
        return "" if attachment is None or attachment.netns is None else nsenter_prefix(str(attachment.netns))

    def _find_attachment(self, endpoint: TraceEndpoint) -> ContainerAttachment | None:
        return next(
            (
                attachment
                for attachment in self._attachment_manager.attachments()
                if (attachment.container, attachment.interface) == _attachment_key(endpoint)
            ),
            None,
        )

    async def _read_host_netns_facts(
        self, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow, foreign: ForeignInterface | None
    ) -> HostNetnsFacts | None:
        status = self._get_status()
        bridge, source = (
            (status.bridge.name, src.address) if foreign is None else (foreign.bridge, foreign.addresses[0])
        )
        job = partial(
            kernel.read_host_netns_facts,
            bridge,
            flow.transit_container_ip if src.is_host else source,
            underlay_ip_of(status, dst),
            dst.address if dst.overlay_endpoint is None else None,
            vip=None if flow.lan_ingress_ip_and_port is None else flow.lan_ingress_ip_and_port[0],
            reads_rules=not flow.all_probes_succeeded,
        )
        with suppress(WeaveError):
            return await trio.to_thread.run_sync(job)
        return None


def _attachment_key(endpoint: TraceEndpoint) -> tuple[str, str]:
    assert endpoint.overlay_endpoint is not None
    return endpoint.overlay_endpoint.container_id, endpoint.overlay_endpoint.interface


def _read_foreign_routes(
    interfaces: Sequence[tuple[ForeignInterface, Path]], destination: IPAddress
) -> list[ForeignRoute]:
    """Look up the route in the network namespace of each interface. Skip containers that exit during the scan."""
    routes = []
    for interface, netns in interfaces:
        with suppress(WeaveError), namespace(netns) as descriptor:
            route = run_in_netns(descriptor, partial(kernel.find_route, destination))
            source, gateway = route.source, route.gateway
            if source and gateway and source in interface.addresses and gateway in interface.bridge_addresses:
                routes.append(ForeignRoute(interface, source, gateway))
    return routes


def _read_interface_and_sockets(attachment: ContainerAttachment) -> InterfaceState | None:
    return kernel.read_interface_state(attachment.interface, reads_sockets=True)


async def _confirm_stuck_listeners(attachment: ContainerAttachment, state: InterfaceState) -> InterfaceState:
    """Return the state without the listeners that make progress. This takes seconds if a listener is stuck."""
    listeners = state.listeners_with_stuck_queue
    if not listeners or attachment.netns is None:
        return state
    try:
        with namespace(attachment.netns) as descriptor:
            listeners = await run_in_netns_async(descriptor, lambda _: kernel.poll_queues(listeners))
    except LocalError:  # the container has exited
        listeners = ()
    return replace(state, listeners_with_stuck_queue=tuple(listener for listener in listeners if listener.is_stuck))
