"""The data types for one direction of a trace: the flow, both endpoints, and the sender's kernel state. No I/O."""

from dataclasses import dataclass, field, replace

from weave.api.diagnosis.findings import NO_HOST, Finding
from weave.api.traffic.services import find_port
from weave.defaults import MAX_PORT
from weave.diagnosis.facts import (
    ContainerFacts,
    HostNetnsFacts,
    NetnsFactsForDestination,
    ProcessFacts,
    TcAndXfrmState,
    nsenter_prefix,
)
from weave.diagnosis.findings.hosts.host import hosts_by_underlay_ip
from weave.diagnosis.status import EgressIp, PeerLink, RouterStatus
from weave.diagnosis.trace.endpoints import (
    TraceEndpoint,
    egress_ip_of,
    find_bridge_endpoint,
    find_service_by_name_or_ip,
    is_external,
    link_to_host_of,
)
from weave.errors import LocalError
from weave.model.addresses import IPAddress
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.net.model import ContainerLinkState, NextHop
from weave.nft.foreign.evaluator import TracedPacket

VXLAN_PORT = 6784


@dataclass(frozen=True, slots=True)
class TracedFlow:
    """The traffic to trace: from a client to a server port, and the replies."""

    protocol: str = "tcp"
    port: int = 80
    is_explicit_port: bool = False
    """The user or a service definition specified the port, so a server should listen on it."""
    is_return_path: bool = False
    """The trace follows the return path, so the server is on this host."""
    should_repair_datapath: bool = False
    """The router reconciles the kernel state before it reports a broken step."""
    runs_extra_tests: bool = True
    """The tests that a check needs only once run with this flow: the DNS lookup, the source's traffic, a VIP's ARP."""
    all_probes_succeeded: bool = False
    """All probes have passed, so the trace skips what is slow to read: most firewalls, tc filters, qdiscs and IPsec."""
    transit_container_ip: IPAddress | None = None
    """The container whose packets the traced host forwards, as the owner of a VIP or an egress IP."""
    lan_ingress_ip_and_port: tuple[IPAddress, int] | None = None
    """The address and port at which the request reaches the traced host from the LAN: a VIP, or the host's own IP."""
    uses_long_timeout: bool = False
    """Earlier probes were lost, so TCP probes wait longer: the path may be slow, or may be set up on demand."""

    @property
    def display_name(self) -> str:
        """Return the protocol and port, such as `tcp/80`."""
        return f"{self.protocol}/{self.port}" if self.port else self.protocol

    @property
    def expects_local_listener(self) -> bool:
        """Return whether the local endpoint of the trace must listen on the port. Listing sockets is slow."""
        return self.is_return_path and self.is_explicit_port and self.port > 0

    @property
    def probe_protocol(self) -> str:
        """Return the protocol of the probes. An SCTP path is probed with ICMP."""
        return self.protocol if self.protocol in ("tcp", "udp") else "icmp"


ANY_FLOW = TracedFlow()
PING = TracedFlow("icmp", 0, is_explicit_port=True)


def parse_flow(port: str | None) -> TracedFlow:
    """Parse `tcp/80`, `80/tcp`, `80` or `icmp`. None means any TCP connection."""
    if not port:
        return ANY_FLOW
    if port.lower() == "icmp":
        return PING
    protocol, _, number = port.lower().rpartition("/")
    if protocol.isdecimal():
        protocol, number = number, protocol
    if protocol not in ("", "tcp", "udp", "sctp") or not number.isdecimal() or not 0 < int(number) <= MAX_PORT:
        raise LocalError(f"{port!r} is not a valid protocol and port; use the form tcp/80, udp/53 or icmp")
    return TracedFlow(protocol or "tcp", int(number), is_explicit_port=True)


def flow_with_target_port(status: RouterStatus, arg: str, flow: TracedFlow) -> TracedFlow:
    """Return the flow with the backends' target port if the argument `arg` names a service, otherwise unchanged."""
    service = find_service_by_name_or_ip(status, arg)
    if service is None or (flow.is_explicit_port and not flow.port):
        return flow
    port = find_port(service, flow.protocol, flow.port if flow.is_explicit_port else 0)
    return replace(flow, protocol=port.protocol, port=port.target_port, is_explicit_port=True)


def traces_to_run_on_gateway(
    status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
) -> list[tuple[TraceEndpoint, TraceEndpoint, TracedFlow]]:
    """Return what to trace on the owner of `src`'s egress IP, or on the other host whose LAN address is `dst`."""
    rule, hosts = egress_ip_of(status, src, dst), hosts_by_underlay_ip(status)
    endpoint = find_bridge_endpoint(
        status, status.find_host(rule.owner) if rule else hosts.get(dst.address, NO_HOST), src
    )
    if endpoint is None or not is_external(status, dst):
        return []
    if rule:
        return [(endpoint, dst, replace(flow, transit_container_ip=src.address))]
    sources = [
        address for address, name in hosts.items() if name == src.host != endpoint.host
    ]  # the host masquerades `src`
    return [
        (
            endpoint,
            TraceEndpoint(src.host.nickname, address, None),
            replace(flow, is_return_path=True, lan_ingress_ip_and_port=(dst.address, flow.port)),
        )
        for address in sources
        if address.version == dst.address.version
    ][:1]


@dataclass(frozen=True, slots=True)
class PathKernelState:
    """The kernel state of this host that affects one direction of a trace."""

    container_link: ContainerLinkState | None
    """The container's interface; None if it does not exist, or if reading it failed with `read_error`."""
    next_hop: NextHop | None
    """The neighbour and FDB entries for the destination; None if no endpoint has its address."""
    read_error: str = ""
    are_ips_admitted_by_npc: bool = True
    """The policy controller has admitted the container's addresses, or there is no controller."""
    is_subnet_routing_enabled: bool = False
    """This host routes packets between subnets (`--route-subnets`)."""
    sender_netns_facts: NetnsFactsForDestination | None = None
    """The state of the sender's network namespace; None if it could not be read."""
    host_netns_facts: HostNetnsFacts | None = None
    output_bridge_port: str = ""
    """The bridge port by which the packet leaves this host, or reaches the other container."""
    vxlan_port: int = VXLAN_PORT
    netns_path: str = ""
    """The path of the container's network namespace; empty if it is unknown."""
    container_facts: ContainerFacts | None = None
    has_source_guard: bool = True
    container_tc_and_xfrm: TcAndXfrmState = field(default_factory=TcAndXfrmState)
    """Causes of packet loss in the container, other than firewalls."""
    sleeve_process: ProcessFacts | None = None
    """The sleeve process; None if the link to the remote host does not use the sleeve."""
    host_tc_and_xfrm: TcAndXfrmState = field(default_factory=TcAndXfrmState)
    """Causes of packet loss on this host, other than firewalls."""
    foreign_interface: ForeignInterface | None = None
    """The interface through which the packet bypasses the weave bridge, with the packet's source as its only IP."""


@dataclass(frozen=True, slots=True)
class TraceContext:
    """One direction of a trace, from the local endpoint `src` to the endpoint `dst`."""

    status: RouterStatus
    kernel_state: PathKernelState
    src: TraceEndpoint
    dst: TraceEndpoint
    flow: TracedFlow = ANY_FLOW

    @property
    def bridge_name(self) -> str:
        """Return the bridge through which the packet enters the host: weave's, or one such as `docker_gwbridge`."""
        foreign = self.kernel_state.foreign_interface
        return self.status.bridge.name if foreign is None else foreign.bridge

    @property
    def egress_ip(self) -> EgressIp | None:
        """Return the egress IP to which weave SNATs the packet."""
        return None if self.kernel_state.foreign_interface else egress_ip_of(self.status, self.src, self.dst)

    @property
    def sender_interface(self) -> str:
        """Return the interface that connects the sender to the weave network."""
        return (
            self.bridge_name
            if self.src.is_host or self.src.overlay_endpoint is None
            else self.src.overlay_endpoint.interface
        )

    @property
    def is_interface_down(self) -> bool:
        """Return whether the interface is down, which also removes its routes and blocks its bridge port."""
        return self.kernel_state.container_link is not None and not self.kernel_state.container_link.is_up

    @property
    def nsenter_prefix(self) -> str:
        """Return the prefix that runs a host command in the sender's network namespace; empty for the host."""
        return nsenter_prefix(self.kernel_state.netns_path) if self.kernel_state.netns_path else ""

    def prefix_command_with_nsenter(self, problem: Finding) -> Finding:
        """Convert a finding about the sender's network namespace to a step whose command runs on the host."""
        return replace(problem, fix_command=problem.fix_command and self.nsenter_prefix + problem.fix_command)

    @property
    def packet(self) -> TracedPacket:
        """Return the sender's packet: the first packet of a connection, or the reply."""
        foreign = self.kernel_state.foreign_interface
        source = self.src.address if foreign is None else foreign.addresses[0]
        return TracedPacket(self.flow.protocol, self.flow.port, source, self.dst.address, self.flow.is_return_path)

    @property
    def peer_link(self) -> PeerLink | None:
        """Return the link from this host to the host of the other endpoint."""
        return link_to_host_of(self.status, self.dst)

    @property
    def bridge_addresses(self) -> list[IPAddress]:
        """Return the overlay addresses of this host."""
        return self.status.bridge.ips
