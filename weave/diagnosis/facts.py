"""The data types for the host and container state that `weave.diagnosis.gather` reads."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from shlex import quote

from weave.model.addresses import IPAddress, IPInterface
from weave.nft.foreign.ruleset import FirewallRuleset

DOCKER_DNS = "127.0.0.11"
"""The address at which Docker's embedded DNS server listens in each container."""
FIRST_EPHEMERAL_PORT = 32768
"""The start of Linux's default `ip_local_port_range`."""
TCP_IDLE_TIMEOUT = "netfilter.nf_conntrack_tcp_timeout_established"
ICMP_RATE_MASK = "ipv4.icmp_ratemask"
"""The ICMP types that the kernel rate-limits. Bit 0 is the echo reply."""
MIN_UNREAD_REQUESTS = 3
"""The number of closed connections with unread data at which a server counts as stuck."""
STUCK_CONNECTIONS = 2
STUCK_BYTES = 100_000
"""The receive queue size at which a UDP socket may be stuck: half the default receive buffer."""


@dataclass(frozen=True, slots=True)
class GatewayArpReplies:
    """The MACs that answer ARP for the gateway of a route."""

    address: IPAddress
    macs: tuple[str, ...]
    is_unresolved: bool
    """The kernel has no MAC for the gateway either."""


@dataclass(frozen=True, slots=True)
class RouteLookup:
    """The route to an address, as `ip route get` shows it."""

    device: str = ""
    """The output interface; empty if the lookup failed with `error`."""
    gateway: IPAddress | None = None
    table: int = 0
    error: str = ""
    source: IPAddress | None = None
    """The source address of the packets."""
    connected_subnet_device: str = ""
    """For the route to a host: an interface with a carrier on which that host is on-link; empty if there is none."""
    errno: int = 0
    """The error number of `error`."""

    @property
    def is_policy_routed(self) -> bool:
        """Return whether an ip rule selected a table other than main, local and default."""
        return self.table not in (0, 253, 254, 255)


@dataclass(frozen=True, slots=True)
class ListeningSocket:
    """A listening TCP socket or an unconnected UDP socket."""

    protocol: str
    """The transport protocol: tcp or udp."""
    address: IPAddress
    port: int
    recv_queue_length: int = 0
    """The length of the accept queue. For UDP, the bytes in the receive queue."""
    is_v6_only: bool = False
    """The socket is bound to `::` with IPV6_V6ONLY, so it accepts no IPv4 packets."""
    inode: int = 0
    """The identity of the socket. With SO_REUSEPORT, several sockets have the same address and port."""
    queued_clients: frozenset[str] = frozenset()
    """The remote addresses and ports of the connections to this port that no process has accepted yet."""
    has_abandoned_request: bool = False
    """A client has sent data and closed its connection, which no process has accepted yet."""
    drop_count: int = 0
    """The number of datagrams that the socket has dropped."""
    unread_requests: frozenset[tuple[str, int]] = frozenset()
    """The client and the unread bytes of each accepted connection to this port that the client has closed."""

    def with_later_sample(self, later: ListeningSocket | None) -> ListeningSocket:
        """Return this socket with its later queue, or with an empty queue if the server has made progress.

        The queue of a busy server may keep its length, but the connections in the queue change.
        """
        is_reading = later is None or not self.unread_requests <= later.unread_requests
        listener = replace(self, unread_requests=frozenset()) if is_reading else self
        if (
            later is None
            or not self.is_recv_queue_stuck
            or later.recv_queue_length < self.recv_queue_length
            or self.queued_clients - later.queued_clients
        ):
            return replace(listener, recv_queue_length=0)
        return replace(
            listener, recv_queue_length=later.recv_queue_length, has_abandoned_request=later.has_abandoned_request
        )

    def serves_address(self, address: IPAddress) -> bool:
        """Return whether this socket receives packets for an address."""
        return self.address == address or (
            self.address.is_unspecified
            and (self.address.version == address.version or (self.address.version == 6 and not self.is_v6_only))
        )

    def is_tcp_bound_to_other_ip(self, address: IPAddress) -> bool:
        """Return whether this is an application's TCP socket that does not receive packets for an address."""
        return self.protocol == "tcp" and not self.serves_address(address) and str(self.address) != DOCKER_DNS

    @property
    def is_non_loopback_server(self) -> bool:
        """Return whether the socket serves the network. A UDP client that never reads its replies does not."""
        return not self.address.is_loopback and (self.protocol == "tcp" or self.port < FIRST_EPHEMERAL_PORT)

    @property
    def is_recv_queue_stuck(self) -> bool:
        """Return whether the process has stopped reading from the socket."""
        if self.protocol == "tcp":
            return self.recv_queue_length >= STUCK_CONNECTIONS
        return self.recv_queue_length >= STUCK_BYTES and self.drop_count > 0

    @property
    def has_unread_requests(self) -> bool:
        """Return whether several clients have closed accepted connections whose data the process has not read."""
        return len(self.unread_requests) >= MIN_UNREAD_REQUESTS

    @property
    def is_stuck(self) -> bool:
        """Return whether the process has stopped reading from the socket, or from the accepted connections."""
        return self.is_recv_queue_stuck or self.has_unread_requests


@dataclass(frozen=True, slots=True)
class PermanentNeighbour:
    """A permanent neighbour entry. The kernel never revalidates such an entry."""

    device: str
    address: IPAddress
    mac: str


@dataclass(frozen=True, slots=True)
class NetnsFactsForDestination:
    """The state of a network namespace that affects packets to one address."""

    route: RouteLookup = field(default_factory=RouteLookup)
    firewall_ruleset: FirewallRuleset = field(default_factory=FirewallRuleset)
    listeners: tuple[ListeningSocket, ...] = ()
    neighbours: tuple[PermanentNeighbour, ...] = ()
    default_ttl: int = 0
    """The default TTL of IPv4 packets; 0 if unknown."""
    tcp_idle_timeout_s: int = 0
    """The conntrack timeout of established TCP connections; 0 if unknown."""
    routes_by_uid: Mapping[int, RouteLookup] = field(default_factory=dict)
    """The routes of the users that ip rules treat unlike root."""


@dataclass(frozen=True, slots=True)
class BridgePort:
    """A port of the weave bridge."""

    name: str
    is_up: bool
    is_isolated: bool
    """Port isolation is enabled. The bridge does not forward between two isolated ports."""
    is_forwarding: bool
    """The port is in the forwarding state. Spanning tree or an administrator may block a port."""


@dataclass(frozen=True, slots=True)
class HostNetnsFacts:
    """The state of the host's network namespace that affects container traffic."""

    firewall_ruleset: FirewallRuleset = field(default_factory=FirewallRuleset)
    sysctls: Mapping[str, str] = field(default_factory=dict)
    """The sysctls below `net`, such as `ipv4.ip_forward`."""
    bridge_ports: Mapping[str, BridgePort] = field(default_factory=dict)
    peer_route: RouteLookup | None = None
    """The route to the remote host; None if both containers are on this host."""
    route_to_external_ip: RouteLookup | None = None
    """The route for container packets to an external address; None if the address is on the weave network."""
    devices_without_carrier: frozenset[str] = frozenset()
    """The interfaces without a carrier, and the bridges without ports."""
    third_party_veth_only_bridges: frozenset[str] = frozenset()
    """The bridges of other programs whose ports are all veths."""
    devices_on_vip_subnet: frozenset[str] = frozenset()
    """The interfaces whose subnet contains the traced VIP; empty for a routed VIP."""
    conntrack_drop_count: int = 0
    """The number of packets that conntrack has dropped; 0 if the kernel does not report it."""
    uplink_without_ipv6: str = ""
    """The interface of the IPv4 default route, if it has IPv6 disabled and the external IPv6 address has no route."""

    def is_sysctl_enabled(self, setting: str) -> bool:
        """Return whether a sysctl exists and is not 0."""
        return self.sysctls.get(setting, "0") != "0"


@dataclass(frozen=True, slots=True)
class InterfaceState:
    """The actual state of a container's interface."""

    mac: str
    mtu: int
    is_up: bool
    addresses: frozenset[IPInterface]
    uses_temporary_addresses: bool = False
    """The kernel creates temporary IPv6 addresses, and prefers them as source addresses (RFC 8981)."""
    listeners_with_stuck_queue: tuple[ListeningSocket, ...] = ()
    """The listening sockets whose queue is not being drained."""
    is_arp_enabled: bool = True
    has_ipv6: bool = True


@dataclass(frozen=True, slots=True)
class ContainerFacts:
    """The assigned and the actual state of one container."""

    display_name: str
    container_id: str
    """The container's name for `weave attach`."""
    interface: str
    netns_path: str
    """The path of the container's network namespace."""
    mac: str
    addresses: frozenset[IPInterface]
    """The assigned addresses."""
    interface_state: InterfaceState
    host_veth_name_and_mtu: tuple[str, int] = ("", 0)
    """The name and the MTU of the host-side veth."""

    @property
    def nsenter_prefix(self) -> str:
        """Return the prefix that runs a host command in the container's network namespace."""
        return nsenter_prefix(self.netns_path)


@dataclass(frozen=True, slots=True)
class SpoofedSource:
    """A spoofed source MAC or IP address that was seen on a container's bridge port."""

    bridge_port: str
    """The bridge port on which the packet arrived."""
    mac: str = ""
    address: IPAddress | None = None
    is_arp_reply: bool = False


@dataclass(frozen=True, slots=True)
class ProbeBurstResult:
    """The result of a probe burst: probe and reply counts for small, MTU-sized and back-to-back probes."""

    small_probe_count: int = 0
    small_reply_count: int = 0
    large_probe_count: int = 0
    """The number of MTU-sized probes that were sent one at a time."""
    large_reply_count: int = 0
    back_to_back_probe_count: int = 0
    """The number of MTU-sized probes that were sent back to back."""
    back_to_back_reply_count: int = 0
    min_rtt_s: float = 0.0
    """The minimum round-trip time."""
    reply_bits_per_s: float = 0.0
    """The rate of the replies to the burst; 0 if unknown."""
    has_consecutive_loss: bool = False
    """The link is flapping: many consecutive probes were lost, although other probes were answered."""
    has_fragmented_replies: bool = False
    """Replies arrived in IP fragments, so the return path has a smaller MTU than the probes."""

    @property
    def has_replies(self) -> bool:
        """Return whether any probe was answered."""
        return bool(
            self.small_reply_count
            or self.large_reply_count
            or self.back_to_back_reply_count
            or self.has_consecutive_loss
        )


@dataclass(frozen=True, slots=True)
class ArpReplies:
    """The MACs that answer ARP requests for the address of a host."""

    address: IPAddress
    macs: tuple[str, ...]
    proxy_arp_macs: tuple[str, ...] = ()
    """The MACs on the same LAN that answer ARP requests for an address that no machine has."""


@dataclass(frozen=True, slots=True)
class TcAndXfrmState:
    """The tc filters, qdiscs and XFRM (IPsec) policies that can drop or delay packets."""

    tc_filters: tuple[tuple[str, str], ...] = ()
    """The interface and direction of each tc filter."""
    non_default_qdiscs: tuple[tuple[str, str], ...] = ()
    """The interface and kind of each non-default qdisc."""
    ipsec_policies: tuple[tuple[str, str, str], ...] = ()
    """IPsec policies: selector, direction, action."""
    tbf_bursts_below_mtu: Mapping[str, int] = field(default_factory=dict)
    """The burst in bytes of each interface whose tbf qdisc has a burst below the MTU."""


@dataclass(frozen=True, slots=True)
class ProcessFacts:
    """The state of one weave process."""

    pid: int
    state: str
    """R, S, D, T or Z as in proc(5); empty if the process has exited."""
    open_files: int = 0
    open_file_limit: int = 0


@dataclass(frozen=True, slots=True)
class DiskFacts:
    """The file system that holds the state file."""

    path: str
    free_bytes: int
    is_read_only: bool


@dataclass(frozen=True, slots=True)
class HostFacts:
    """The kernel and process state of one host, which supplements the router's status report."""

    host_netns: HostNetnsFacts = field(default_factory=HostNetnsFacts)
    router_process: ProcessFacts | None = None
    sleeve_process: ProcessFacts | None = None
    disk: DiskFacts | None = None
    router_scheduling_delay_s: float = 0.0
    """The scheduling latency of the router."""
    is_npc_stopped: bool = False
    routes_by_destination: Mapping[IPAddress, RouteLookup] = field(default_factory=dict)
    """The routes to other hosts, and to containers on them."""
    mtu_by_device: Mapping[str, int] = field(default_factory=dict)
    """The MTU of each network device."""
    containers_by_bridge_port: Mapping[str, str] = field(default_factory=dict)
    """The container's name for each port of the bridge."""


@dataclass(frozen=True, slots=True)
class ComparedHostSettings:
    """The settings of one router that `weave check` compares between hosts."""

    vxlan_port: int
    dns_domain: str
    """The domain of weave DNS; empty if DNS is disabled."""
    underlay_macs: tuple[str, ...] = ()
    """The MACs of the underlay interfaces."""
    nic_macs: tuple[str, ...] = ()
    """The MACs of all NICs. Linux answers ARP for a local address on each of them, even on one without an address."""
    default_route_ip_versions: frozenset[int] = frozenset()
    """The IP versions for which the host has a default route."""


def interface_forwarding_sysctl(interface: str) -> str:
    """Return the name of the sysctl that lets the host forward the IPv4 packets that arrive on an interface."""
    return f"ipv4.conf.{interface.replace('.', '/')}.forwarding"


def nsenter_prefix(namespace: str) -> str:
    """Return the prefix that runs a host command in the network namespace at this path."""
    return f"nsenter --net={quote(namespace)} "
