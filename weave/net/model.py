"""The argument and result types of `Datapath`."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import NewType

from weave.model.addresses import IPAddress, IPInterface, IPNetwork, is_subnet_of
from weave.model.names import PeerName
from weave.net import limits

Mac = NewType("Mac", bytes)
"""A MAC address as six raw bytes."""
Packed = NewType("Packed", bytes)
"""An address in network byte order, 4 or 16 bytes. There are thousands, and an `ipaddress` object costs 1 µs."""
WIREGUARD_DEVICE = "weave-wg"
DIRECT_DEVICE = "weave-direct"
"""The bridge port that injects direct packets from the LAN."""
SLEEVE = Packed(b"")
"""Placeholder underlay address for peers reached through the sleeve, which need no VTEP address."""
SLEEVE_VERSION = 0
"""The sleeve's key in maps that are otherwise keyed by underlay IP version (4 or 6)."""
DEFAULT_INTERFACE = "ethwe"
DEFAULT_BRIDGE = "weave"


@dataclass(frozen=True, slots=True)
class RequiredInboundPort:
    """A port or IP protocol that the host's firewall must allow inbound."""

    protocol: str
    """`tcp`, `udp` or `esp`."""
    port: int = 0
    """The port number; only for TCP and UDP."""
    is_used_by_containers: bool = False
    """True if containers use the port; False if other hosts do."""


@dataclass(frozen=True, slots=True)
class DatapathConfig:
    """The configuration of the overlay network on this host."""

    peer: PeerName
    """The name of this peer, from which the MAC of the bridge is derived."""
    bridge: str = DEFAULT_BRIDGE
    sleeve: str = "weave-sleeve"
    """Name of the TAP device for peers behind the sleeve. The device is created for the first such peer."""
    vni: int = 6784
    port: int = 6784
    advertise: tuple[IPAddress, ...] = ()
    """The underlay addresses that this host advertises; if empty, peers use any address that works."""
    sealing: int = 0
    """Bytes that encryption may add to a VXLAN packet over IPv4. The MTU is smaller by this number."""
    mtu: int | None = None
    """MTU of the bridge and the containers; None means the underlay MTU minus the VXLAN overhead."""

    ipv6: bool = False
    """Containers get IPv6 addresses. The bridge then has IPv6 whatever the host's settings, and a sufficient MTU."""
    joined_ranges: tuple[tuple[IPNetwork, IPNetwork], ...] = ()
    """Pairs of `--network-range` and the local cluster's range. Traffic from the other clusters is not masqueraded."""
    route_subnets: bool = False
    """Let the host route packets between the subnets in which it has addresses."""
    guard_sources: bool = True
    """Drop packets that a container sends with a spoofed source MAC or address."""
    host_firewall: bool = True
    """Add rules to the host's firewall that accept weave's traffic."""
    services: tuple[RequiredInboundPort, ...] = ()
    """The ports and protocols of this host that the firewall must accept."""

    @property
    def least_mtu(self) -> int:
        """The minimum overlay MTU. If the underlay MTU is too small for it, VXLAN over IPv4 is fragmented."""
        return limits.MIN_MTU_V6 if self.ipv6 else limits.MIN_MTU

    @property
    def vxlan(self) -> str:
        """Name of the VXLAN device for peers with an IPv4 underlay address."""
        return f"vxlan-{self.port}"

    @property
    def vxlan6(self) -> str:
        """Name of the VXLAN device for peers with an IPv6 underlay address. It is created on demand."""
        return f"vxlan6-{self.port}"

    @property
    def tunnel_device_names(self) -> dict[int, str]:
        """Names of the tunnel devices, by IP version of the underlay."""
        return {4: self.vxlan, 6: self.vxlan6, SLEEVE_VERSION: self.sleeve}

    @property
    def devices(self) -> tuple[str, ...]:
        """Names of weave's devices, without veth pairs."""
        return *self.tunnel_device_names.values(), WIREGUARD_DEVICE, DIRECT_DEVICE, self.bridge


@dataclass(frozen=True, slots=True)
class Remote:
    """A peer that exchanges container traffic with this host."""

    peer: PeerName
    vtep: IPAddress | None
    """The underlay address for plain VXLAN; None: all traffic goes through the sleeve."""


@dataclass(frozen=True, slots=True)
class UnderlayRoute:
    """The route to a peer's underlay address."""

    interfaces: frozenset[str]
    """The output interface; an ECMP route can have several."""
    is_default: bool


@dataclass(frozen=True, slots=True)
class Endpoint:
    """An interface in the overlay network, and the host that it is on."""

    mac: str
    addresses: tuple[IPInterface, ...]
    container: str
    interface: str
    peer: PeerName | None
    """None if the host is this host, or is not known yet."""
    labels: Mapping[str, str] = field(default_factory=dict, hash=False)
    network_name: str = ""
    """The name of the Docker or Podman network, for display."""


@dataclass(frozen=True, slots=True)
class Route:
    """A route to add in a container. A route without a gateway is on-link."""

    destination: IPNetwork
    gateway: IPAddress | None = None
    options: tuple[tuple[str, int], ...] = ()
    """`mtu`, `advmss`, `priority`, `table` and `scope`, as in CNI."""


@dataclass(frozen=True, slots=True)
class ForeignRoute:
    """A host route-table entry whose output device is not weave's bridge."""

    destination: IPNetwork
    device: str
    addresses: tuple[IPAddress, ...]
    """The addresses of the device."""

    def __str__(self) -> str:
        return str(self.destination)

    def is_inside(self, range_: IPNetwork) -> bool:
        """Return whether the route's prefix lies within a container range, and so overrides the bridge's route."""
        return is_subnet_of(self.destination, range_)


@dataclass(frozen=True, slots=True)
class AttachRequest:
    """A container to connect to the bridge."""

    container: str
    netns: Path | int
    """The path of the network namespace, or the pid of a process in it."""
    addresses: tuple[IPInterface, ...]
    interface: str = DEFAULT_INTERFACE
    mac: str | None = None
    """By default, the MAC is derived from container, interface and peer, and so is stable."""
    mtu: int | None = None
    """By default, the MTU of the bridge."""
    gateway: IPAddress | None = None
    """The gateway of the default route; None for no default route."""
    routes: tuple[Route, ...] = ()
    optional_routes: tuple[Route, ...] = ()
    """Routes that are skipped if another interface of the container has a route to the same destination."""
    multicast_route: bool = True
    hairpin: bool = True
    waits_as: str | None = None
    """If set, the container end stays in the host's namespace with this name, and a container runtime moves it from
    there. `netns` need not exist yet."""


@dataclass(frozen=True, slots=True)
class Attachment:
    """A container's interface on the bridge, with its assigned MAC and addresses."""

    container: str
    interface: str
    mac: str
    addresses: tuple[IPInterface, ...]
    mtu: int
    host_interface: str
    """Name of the host end of its veth pair."""
    left_out: tuple[Route, ...] = ()
    """The optional routes that were skipped."""


def in_order(addresses: Iterable[IPInterface]) -> tuple[IPInterface, ...]:
    """Deduplicate addresses, and sort them in ascending order, IPv4 before IPv6."""
    return tuple(sorted(set(addresses), key=lambda address: (address.version, int(address))))


@dataclass(frozen=True, slots=True)
class AssignedAddresses:
    """The MAC and addresses that weave assigned to an interface. The container may have changed them."""

    mac: str
    addresses: tuple[IPInterface, ...]


@dataclass(frozen=True, slots=True)
class ContainerLinkState:
    """The actual state of a container's interface, and of the host end of its veth pair."""

    mac: str
    mtu: int
    is_up: bool
    addresses: frozenset[IPInterface]
    routes: frozenset[Route]
    host_interface: str
    host_mac: str
    on_bridge: bool


@dataclass(frozen=True, slots=True)
class NextHop:
    """The kernel's neighbour entry and FDB entry for a remote endpoint."""

    neighbour: str | None
    """The MAC with which this host answers ARP or ND for the endpoint; None if the request is flooded."""
    device: str | None
    """The egress device for the MAC; None if there is no forwarding entry."""
    vtep: IPAddress | None
    """The underlay address to which the VXLAN device sends the frames, if there is one."""


@dataclass(frozen=True, slots=True)
class BridgeState:
    """The actual state of the bridge, for `weave status`."""

    name: str
    mac: str
    mtu: int
    addresses: tuple[IPInterface, ...]
    filtered_by_host: bool | None
    """Whether frames between containers pass the host's firewall (`bridge-nf-call-iptables`); None: unsupported."""


@dataclass(frozen=True, slots=True)
class ForwardingEntries:
    """The forwarding and neighbour entries for other hosts, desired or actual."""

    flood_vteps: frozenset[Packed]
    """Underlay addresses that get a copy of every broadcast and of frames for unknown MACs."""
    vtep_by_mac: Mapping[Mac, Packed]
    """The underlay address for each MAC, or `SLEEVE`. Its IP version determines the VXLAN device."""
    neighbours: Mapping[Packed, Mac]
    """The MAC for each overlay address, with which the bridge answers ARP and ND."""
    multicast_entries: frozenset[tuple[Mac, Packed]] = frozenset()
    """Pairs of a multicast group MAC and a receiving underlay address. Unlisted groups are flooded."""
