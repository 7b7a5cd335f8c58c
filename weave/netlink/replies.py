"""Decode the kernel's replies. No I/O; the only error is `MalformedNetlink`."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from struct import Struct
from typing import NamedTuple

from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.netlink.codec import (
    NOTHING,
    MalformedNetlink,
    read_attribute_list,
    read_attributes,
    read_fixed_header,
    read_mac,
    read_text,
    read_u32,
)
from weave.netlink.constants import (
    AF_INET,
    AF_INET6,
    ETH_P_IP,
    ETH_P_IPV6,
    IFA_ADDRESS,
    IFA_F_DEPRECATED,
    IFA_F_NODAD,
    IFA_F_PERMANENT,
    IFA_LOCAL,
    IFF_LOOPBACK,
    IFF_LOWER_UP,
    IFF_NOARP,
    IFF_UP,
    IFLA_ADDRESS,
    IFLA_AF_SPEC,
    IFLA_BR_NF_CALL,
    IFLA_CARRIER_DOWN_COUNT,
    IFLA_GROUP,
    IFLA_IFALIAS,
    IFLA_IFNAME,
    IFLA_INET6_ADDR_GEN_MODE,
    IFLA_INFO_DATA,
    IFLA_INFO_KIND,
    IFLA_INFO_SLAVE_DATA,
    IFLA_LINK,
    IFLA_LINK_NETNSID,
    IFLA_LINKINFO,
    IFLA_MASTER,
    IFLA_MTU,
    MDBA_MDB,
    MDBA_ROUTER,
    NDA_DST,
    NDA_LLADDR,
    NDA_MASTER,
    NDA_PROTOCOL,
    NDA_VLAN,
    NETNSA_NSID,
    RT_SCOPE_HOST,
    RTA_DST,
    RTA_GATEWAY,
    RTA_METRICS,
    RTA_MULTIPATH,
    RTA_OIF,
    RTA_PREFSRC,
    RTA_TABLE,
    RTAX_MTU,
    RTN_LOCAL,
)
from weave.netlink.messages import ADDRESS, BRIDGE_PORT, LINK, NEIGHBOUR, ROUTE

NSID_HEADER_BYTES = 4
_U32 = Struct("=I")
_MEMBER_BYTES = 28
UNKNOWN_NAMESPACE = 0xFFFFFFFF
"""NETNSA_NSID_NOT_ASSIGNED; also the namespace of a veth peer whose namespace has no id here."""


@dataclass(frozen=True, slots=True)
class NetworkDevice:
    """One network device."""

    index: int
    name: str
    kind: str
    is_up: bool
    is_loopback: bool
    mtu: int
    mac: str
    master: int
    """Index of the bridge that the link is a port of, or 0."""
    veth_peer_index: int
    """Index of the other end of a veth pair, in that end's namespace, or 0."""
    peer_nsid: int | None
    """The nsid of the other end; None if that end is in this namespace, or its namespace has no nsid."""
    alias: str
    ipv6_addr_gen_mode: int | None
    """How the link generates IPv6 addresses; None if IPv6 is off."""
    info_data: Mapping[int, bytes]
    """The raw type-specific attributes (IFLA_INFO_DATA)."""
    bridge_port_data: bytes
    """The undecoded bridge port attributes (IFLA_INFO_SLAVE_DATA)."""
    link_group: int = 0
    has_carrier: bool = True
    """The link has a carrier (IFF_LOWER_UP)."""
    carrier_down_count: int = 0
    """How often the link has lost its carrier."""
    has_arp: bool = True
    """The link uses ARP and neighbour discovery (no IFF_NOARP)."""

    @property
    def bridge_port_options(self) -> Mapping[int, bytes]:
        """Return the raw bridge port attributes. A port has about 40, and most readers of a link dump need none."""
        return read_attributes(self.bridge_port_data)

    def has_nf_call_option(self, version: int) -> bool:
        """Return whether br_netfilter filters this bridge's packets of an IP version, whatever the sysctl says."""
        return self.kind == "bridge" and any(self.info_data.get(IFLA_BR_NF_CALL[version], b""))


@dataclass(frozen=True, slots=True)
class Address:
    """One address of a device."""

    ifindex: int
    cidr: IPInterface
    scope: int
    is_vip: bool = False
    """The address is the VIP lease, or a VIP on a NIC: a deprecated host address with a limited lifetime."""
    flags: int = field(default=0, compare=False)
    """The kernel's IFA_F_* bits."""


@dataclass(frozen=True, slots=True)
class FdbEntry:
    """A forwarding database (FDB) entry of a bridge or of a VXLAN device. Only VXLAN entries have a `vtep`."""

    ifindex: int
    mac: str
    vtep: IPAddress | None
    is_bridge_entry: bool
    flags: int
    state: int


@dataclass(frozen=True, slots=True)
class Neighbour:
    """A neighbour entry: an IP address and its MAC."""

    ifindex: int
    address: IPAddress
    mac: str
    state: int
    origin_protocol: int


class RawNeighbourOrFdbEntry(NamedTuple):
    """An FDB or neighbour entry with undecoded addresses."""

    ifindex: int
    state: int
    flags: int
    mac: bytes
    destination: bytes | None
    """The VTEP address of a VXLAN FDB entry, or the IP address of a neighbour entry."""
    is_bridge_entry: bool
    origin_protocol: int
    has_vlan: bool
    """With CONFIG_BRIDGE_VLAN_FILTERING, the kernel adds and deletes a copy of each bridge entry for the port's VLAN 1.
    A bridge without `vlan_filtering`, such as weave's, never uses that copy."""


@dataclass(frozen=True, slots=True)
class KernelRoute:
    """One route."""

    table: int
    destination: IPNetwork
    gateway: IPAddress | None
    ifindex: int
    mtu: int
    """The MTU of the route, or 0."""
    preferred_source: IPAddress | None = None
    """The preferred source address, if the kernel reports one."""


@dataclass(frozen=True, slots=True)
class BridgeMulticastState:
    """The multicast groups of one bridge."""

    bridge_index: int
    mdb_entries: tuple[tuple[int, IPAddress], ...]
    """The MDB entries as pairs of interface index (a port or the bridge) and multicast group."""
    router_ports: tuple[int, ...]
    """The ports with a multicast router, detected or configured."""


def read_link(body: bytes) -> NetworkDevice:
    """Read an RTM_NEWLINK."""
    _, _, index, flags, _ = read_fixed_header(LINK, body)
    attributes = read_attributes(body, LINK.size)
    info = _read_nested(attributes.get(IFLA_LINKINFO))
    namespace = attributes.get(IFLA_LINK_NETNSID)
    return NetworkDevice(
        index=index,
        name=read_text(attributes.get(IFLA_IFNAME)),
        kind=read_text(info.get(IFLA_INFO_KIND)),
        is_up=bool(flags & IFF_UP),
        is_loopback=bool(flags & IFF_LOOPBACK),
        mtu=read_u32(attributes.get(IFLA_MTU)),
        mac=read_mac(attributes.get(IFLA_ADDRESS)),
        master=read_u32(attributes.get(IFLA_MASTER)),
        veth_peer_index=read_u32(attributes.get(IFLA_LINK)),
        peer_nsid=None if namespace is None else read_u32(namespace),
        alias=read_text(attributes.get(IFLA_IFALIAS)),
        ipv6_addr_gen_mode=_ipv6_addr_gen_mode(attributes.get(IFLA_AF_SPEC)),
        info_data=_read_nested(info.get(IFLA_INFO_DATA)),
        bridge_port_data=info.get(IFLA_INFO_SLAVE_DATA, b""),
        link_group=read_u32(attributes.get(IFLA_GROUP)),
        has_carrier=bool(flags & IFF_LOWER_UP),
        has_arp=not flags & IFF_NOARP,
        carrier_down_count=read_u32(attributes.get(IFLA_CARRIER_DOWN_COUNT)),
    )


def read_address(body: bytes) -> Address | None:
    """Read an RTM_NEWADDR; None for an unknown address family."""
    family, prefix, flags, scope, index = read_fixed_header(ADDRESS, body)
    attributes = read_attributes(body, ADDRESS.size)
    ip = _read_ip(family, attributes.get(IFA_LOCAL, attributes.get(IFA_ADDRESS)))
    if ip is None:
        return None
    try:
        is_vip = (
            prefix == ip.max_prefixlen
            and flags & (IFA_F_DEPRECATED | IFA_F_PERMANENT) == IFA_F_DEPRECATED
            and (scope == RT_SCOPE_HOST if ip.version == 4 else bool(flags & IFA_F_NODAD))
        )
        return Address(index, _to_ip_interface(ip, prefix), scope, is_vip, flags)
    except ValueError as exc:
        raise MalformedNetlink(f"invalid prefix length {prefix} for address {ip}") from exc


def read_fdb_entry(body: bytes) -> FdbEntry:
    """Read an RTM_NEWNEIGH of the bridge family."""
    _, device, state, flags, _ = read_fixed_header(NEIGHBOUR, body)
    attributes = read_attributes(body, NEIGHBOUR.size)
    vtep = attributes.get(NDA_DST)
    family = AF_INET if vtep is not None and len(vtep) == 4 else AF_INET6
    return FdbEntry(
        device, read_mac(attributes.get(NDA_LLADDR)), _read_ip(family, vtep), NDA_MASTER in attributes, flags, state
    )


def read_raw_neighbour(body: bytes) -> RawNeighbourOrFdbEntry:
    """Parse a neighbour message without decoding its addresses, which keeps large dumps fast."""
    _, device, state, flags, _ = read_fixed_header(NEIGHBOUR, body)
    attributes = read_attributes(body, NEIGHBOUR.size)
    protocol = attributes.get(NDA_PROTOCOL)
    return RawNeighbourOrFdbEntry(
        device,
        state,
        flags,
        attributes.get(NDA_LLADDR, b""),
        attributes.get(NDA_DST),
        NDA_MASTER in attributes,
        protocol[0] if protocol else 0,
        NDA_VLAN in attributes,
    )


def read_neighbour(body: bytes) -> Neighbour | None:
    """Decode an IPv4 or IPv6 RTM_NEWNEIGH message; None for other address families."""
    family, device, state, _, _ = read_fixed_header(NEIGHBOUR, body)
    attributes = read_attributes(body, NEIGHBOUR.size)
    address = _read_ip(family, attributes.get(NDA_DST))
    protocol = attributes.get(NDA_PROTOCOL, b"\0")
    if address is None or not protocol:
        return None
    return Neighbour(device, address, read_mac(attributes.get(NDA_LLADDR)), state, protocol[0])


def read_route(body: bytes) -> KernelRoute | None:
    """Read an RTM_NEWROUTE; None for an unknown address family."""
    family, prefix, _, _, table, _, _, _, _ = read_fixed_header(ROUTE, body)
    attributes = read_attributes(body, ROUTE.size)
    zero = bytes(4 if family == AF_INET else 16)
    start = _read_ip(family, attributes.get(RTA_DST, zero))
    if start is None:
        return None
    try:
        destination = _to_ip_network(start, prefix)
    except ValueError as exc:
        raise MalformedNetlink(f"invalid prefix length {prefix} in route to {start}") from exc
    return KernelRoute(
        read_u32(attributes.get(RTA_TABLE), table),
        destination,
        _read_ip(family, attributes.get(RTA_GATEWAY)),
        read_u32(attributes.get(RTA_OIF)),
        read_u32(_read_nested(attributes.get(RTA_METRICS)).get(RTAX_MTU)),
        _read_ip(family, attributes.get(RTA_PREFSRC)),
    )


def is_local_route(body: bytes) -> bool:
    """Return whether an RTM_NEWROUTE delivers packets to the local sockets."""
    *_, route_type, _flags = read_fixed_header(ROUTE, body)
    return route_type == RTN_LOCAL


def read_next_hop_ifindexes(body: bytes) -> list[int]:
    """Return the output interfaces of an RTM_NEWROUTE. A `struct rtnexthop` is framed like an attribute."""
    attributes = read_attributes(body, ROUTE.size)
    hops = [attributes[RTA_OIF]] if RTA_OIF in attributes else read_attribute_list(attributes.get(RTA_MULTIPATH, b""))
    return [read_fixed_header(_U32, hop)[0] for hop in hops]


def read_multicast_groups(body: bytes) -> BridgeMulticastState:
    """Decode a bridge's multicast groups from an RTM_GETMDB reply or an MDB notification; skip non-IP groups."""
    _, bridge = read_fixed_header(BRIDGE_PORT, body)
    attributes = read_attributes(body, BRIDGE_PORT.size)
    entries = [
        entry for group in read_attribute_list(attributes.get(MDBA_MDB, b"")) for entry in read_attribute_list(group)
    ]
    members = [(port, group) for port, group in map(_read_mdb_entry, entries) if group is not None]
    routers = [read_fixed_header(_U32, router)[0] for router in read_attribute_list(attributes.get(MDBA_ROUTER, b""))]
    return BridgeMulticastState(bridge, tuple(members), tuple(routers))


def _read_mdb_entry(entry: bytes) -> tuple[int, IPAddress | None]:
    """Read a `br_mdb_entry`: the bridge port's ifindex, and the multicast group (None for a non-IP group).

    The layout is: port u32, state u8, flags u8, VLAN u16, address (16 bytes), EtherType u16 (big-endian).
    """
    (port,) = read_fixed_header(_U32, entry)
    if len(entry) < _MEMBER_BYTES:
        raise MalformedNetlink(f"truncated bridge MDB entry: {len(entry)} bytes, expected {_MEMBER_BYTES}")
    protocol = int.from_bytes(entry[24:26])
    if protocol == ETH_P_IP:
        return port, IPv4Address(entry[8:12])
    return port, IPv6Address(entry[8:24]) if protocol == ETH_P_IPV6 else None


def read_namespace_id(body: bytes) -> int | None:
    """Decode the reply to RTM_GETNSID; None if no nsid is assigned to the namespace."""
    number = read_u32(read_attributes(body, NSID_HEADER_BYTES).get(NETNSA_NSID), UNKNOWN_NAMESPACE)
    return None if number == UNKNOWN_NAMESPACE else number


def _read_nested(payload: bytes | None) -> Mapping[int, bytes]:
    return NOTHING if payload is None else read_attributes(payload)


def _ipv6_addr_gen_mode(spec: bytes | None) -> int | None:
    mode = _read_nested(_read_nested(spec).get(AF_INET6)).get(IFLA_INET6_ADDR_GEN_MODE)
    return mode[0] if mode else None


def _read_ip(family: int, packed: bytes | None) -> IPAddress | None:
    if packed is None:
        return None
    if family == AF_INET and len(packed) == 4:
        return IPv4Address(packed)
    if family == AF_INET6 and len(packed) == 16:
        return IPv6Address(packed)
    return None


def _to_ip_interface(ip: IPAddress, prefix: int) -> IPInterface:
    return IPv4Interface((ip, prefix)) if isinstance(ip, IPv4Address) else IPv6Interface((ip, prefix))


def _to_ip_network(start: IPAddress, prefix: int) -> IPNetwork:
    return IPv4Network((start, prefix)) if isinstance(start, IPv4Address) else IPv6Network((start, prefix))
