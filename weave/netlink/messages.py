"""Build requests for rtnetlink. No I/O.

Infrequent requests use the generic packers of `codec`. FDB and neighbour requests are sent by the thousand, so each is
packed with a single `Struct` for speed.
"""

from collections.abc import Mapping
from struct import Struct
from types import MappingProxyType

from weave.model.addresses import IPAddress, IPInterface, IPNetwork, mac_bytes
from weave.netlink import codec
from weave.netlink import constants as nl
from weave.netlink.codec import Message

LINK = Struct("=BxHiII")
"""The ifinfomsg: family, device type, index, flags, mask of the flags to change."""
NEIGHBOUR = Struct("=B3xiHBB")
"""The ndmsg: family, index, state, flags, type."""
ADDRESS = Struct("=BBBBi")
"""The ifaddrmsg: family, prefix length, flags, scope, index."""
ROUTE = Struct("=BBBBBBBBI")
"""The rtmsg: family, destination and source length, tos, table, protocol, scope, type, flags."""
IPV4_OCTETS = 4
IPV6_OCTETS = 16
BRIDGE_PORT = Struct("=B3xI")
"""The br_port_msg: family, index of the bridge."""
_NSID = Struct("=B3x")
_FORWARD = {IPV4_OCTETS: Struct("=B3xiHBB HH6s2x HH4s"), IPV6_OCTETS: Struct("=B3xiHBB HH6s2x HH16s")}
_PORT = Struct("=B3xiHBB HH6s2x")
_NEIGHBOUR = {
    IPV4_OCTETS: (nl.AF_INET, Struct("=B3xiHBB HH4s HH6s2x HHB3x")),
    IPV6_OCTETS: (nl.AF_INET6, Struct("=B3xiHBB HH16s HH6s2x HHB3x")),
}
_FAMILY = {4: nl.AF_INET, 6: nl.AF_INET6}
PROTOCOL = 0x77
"""Marks the neighbour entries that weave adds to the bridge (`proto 119` in `ip neigh`)."""
_SKIP_STATISTICS = codec.u32(nl.IFLA_EXT_MASK, nl.RTEXT_FILTER_SKIP_STATS)
_ONE_QUEUE = codec.u32(nl.IFLA_NUM_TX_QUEUES, 1) + codec.u32(nl.IFLA_NUM_RX_QUEUES, 1)
_NO_NETWORK = codec.u32(nl.NDA_VNI, 0xFFFFFF)
_NO_LINK_LOCAL = codec.nested(
    nl.IFLA_AF_SPEC, codec.nested(nl.AF_INET6, codec.u8(nl.IFLA_INET6_ADDR_GEN_MODE, nl.IN6_ADDR_GEN_MODE_NONE))
)
_KEEP_SECONDARIES = codec.nested(
    nl.IFLA_AF_SPEC,
    codec.nested(nl.AF_INET, codec.nested(nl.IFLA_INET_CONF, codec.u32(nl.IPV4_DEVCONF_PROMOTE_SECONDARIES, 1))),
)
_TABLE_OF_NEIGHBOURS = {4: (nl.AF_INET, "arp_cache"), 6: (nl.AF_INET6, "ndisc_cache")}
_TABLE = Struct("=B3x")
_METRICS = {"mtu": nl.RTAX_MTU, "advmss": nl.RTAX_ADVMSS}
_ROUTE_OPTIONS = {"priority": nl.RTA_PRIORITY, "table": nl.RTA_TABLE}
_LAST_SHORT_TABLE = 255
"""The highest routing table ID that fits into the rtmsg header."""


# Links


def get_link(name: str) -> Message:
    """Request one link by name."""
    body = LINK.pack(nl.AF_UNSPEC, 0, 0, 0, 0) + codec.string_attribute(nl.IFLA_IFNAME, name)
    return Message(nl.RTM_GETLINK, 0, body + _SKIP_STATISTICS)


def get_link_by_index(index: int, namespace: int | None = None) -> Message:
    """Request one link by ifindex, optionally in another network namespace given by its nsid."""
    where = b"" if namespace is None else codec.u32(nl.IFLA_TARGET_NETNSID, namespace)
    return Message(nl.RTM_GETLINK, 0, LINK.pack(nl.AF_UNSPEC, 0, index, 0, 0) + where + _SKIP_STATISTICS)


def dump_links(master: int | None = None) -> Message:
    """Request all links, or the ports of one bridge."""
    chosen = b"" if master is None else codec.u32(nl.IFLA_MASTER, master)
    return Message(nl.RTM_GETLINK, 0, LINK.pack(nl.AF_UNSPEC, 0, 0, 0, 0) + chosen + _SKIP_STATISTICS)


def dump_bridges() -> Message:
    """Request all bridges. Without the bridge module, the kernel ignores the filter."""
    kind = codec.nested(nl.IFLA_LINKINFO, codec.string_attribute(nl.IFLA_INFO_KIND, "bridge"))
    return Message(nl.RTM_GETLINK, 0, LINK.pack(nl.AF_UNSPEC, 0, 0, 0, 0) + kind + _SKIP_STATISTICS)


def create_link(name: str, kind: str, mac: str, data: Mapping[int, bytes]) -> Message:
    """Create a device. It is down at first."""
    info = codec.nested(
        nl.IFLA_LINKINFO,
        codec.attribute(nl.IFLA_INFO_KIND, kind.encode()),
        codec.nested_from_mapping(nl.IFLA_INFO_DATA, data),
    )
    body = LINK.pack(nl.AF_UNSPEC, 0, 0, 0, 0) + codec.string_attribute(nl.IFLA_IFNAME, name)
    return Message(
        nl.RTM_NEWLINK, nl.NLM_F_CREATE | nl.NLM_F_EXCL, body + codec.attribute(nl.IFLA_ADDRESS, mac_bytes(mac)) + info
    )


def create_veth(name: str, mac: str, *, master: int, mtu: int, peer: str, peer_mac: str, namespace: int) -> Message:
    """Create a veth pair: one end is a port of `master`, the other end is in the given network namespace.

    Each end gets one queue instead of the kernel's default of one queue per CPU. Only XDP uses the extra queues, and
    creating them is slow: a third of the total time on two CPUs, and more on larger machines.
    """
    inside = (
        LINK.pack(nl.AF_UNSPEC, 0, 0, 0, 0)
        + codec.string_attribute(nl.IFLA_IFNAME, peer)
        + codec.u32(nl.IFLA_MTU, mtu)
        + codec.attribute(nl.IFLA_ADDRESS, mac_bytes(peer_mac))
        + codec.u32(nl.IFLA_NET_NS_FD, namespace)
        + _ONE_QUEUE
    )
    info = codec.nested(
        nl.IFLA_LINKINFO,
        codec.attribute(nl.IFLA_INFO_KIND, b"veth"),
        codec.nested(nl.IFLA_INFO_DATA, codec.nested(nl.VETH_INFO_PEER, inside)),
    )
    body = (
        LINK.pack(nl.AF_UNSPEC, 0, 0, 0, 0)
        + codec.string_attribute(nl.IFLA_IFNAME, name)
        + codec.u32(nl.IFLA_MTU, mtu)
        + codec.attribute(nl.IFLA_ADDRESS, mac_bytes(mac))
        + codec.u32(nl.IFLA_MASTER, master)
        + _ONE_QUEUE
    )
    return Message(nl.RTM_NEWLINK, nl.NLM_F_CREATE | nl.NLM_F_EXCL, body + info)


def _change_link_message(index: int, name: str, *attributes: bytes, up: bool = False) -> Message:
    which = b"" if index else codec.string_attribute(nl.IFLA_IFNAME, name)
    flags = nl.IFF_UP if up else 0
    return Message(nl.RTM_NEWLINK, 0, LINK.pack(nl.AF_UNSPEC, 0, index, flags, flags) + which + b"".join(attributes))


def set_link_up(index: int, name: str = "") -> Message:
    """Bring up a link, given by index or by name."""
    return _change_link_message(index, name, up=True)


def set_link_down(index: int) -> Message:
    """Set a link down."""
    return Message(nl.RTM_NEWLINK, 0, LINK.pack(nl.AF_UNSPEC, 0, index, 0, nl.IFF_UP))


def rename_link(index: int, name: str) -> Message:
    """Rename a link; before Linux 6.2, the link must be down."""
    return _change_link_message(index, "", codec.string_attribute(nl.IFLA_IFNAME, name))


def add_altname(index: int, name: str) -> Message:
    """Give a link an alternative name, which the kernel accepts wherever it accepts the link's name."""
    names = codec.nested(nl.IFLA_PROP_LIST, codec.string_attribute(nl.IFLA_ALT_IFNAME, name))
    return Message(nl.RTM_NEWLINKPROP, 0, LINK.pack(nl.AF_UNSPEC, 0, index, 0, 0) + names)


def set_mtu(index: int, mtu: int) -> Message:
    """Set the MTU."""
    return _change_link_message(index, "", codec.u32(nl.IFLA_MTU, mtu))


def set_mac(index: int, mac: str) -> Message:
    """Set the MAC."""
    return _change_link_message(index, "", codec.attribute(nl.IFLA_ADDRESS, mac_bytes(mac)))


def set_group(index: int, group: int) -> Message:
    """Set the device group of a link, a number that nftables rules can match."""
    return _change_link_message(index, "", codec.u32(nl.IFLA_GROUP, group))


def set_master(index: int, master: int) -> Message:
    """Make a link a port of a bridge."""
    return _change_link_message(index, "", codec.u32(nl.IFLA_MASTER, master))


def set_link_info_data(index: int, kind: str, data: Mapping[int, bytes]) -> Message:
    """Change the type-specific options of a device (IFLA_INFO_DATA)."""
    return _change_link_message(
        index,
        "",
        codec.nested(
            nl.IFLA_LINKINFO,
            codec.attribute(nl.IFLA_INFO_KIND, kind.encode()),
            codec.nested_from_mapping(nl.IFLA_INFO_DATA, data),
        ),
    )


def set_bridge_port(
    index: int,
    options: Mapping[int, bytes],
    *,
    name: str = "",
    alias: str | None = None,
    link_local: bool = True,
    up: bool = False,
) -> Message:
    """Set the options and the alias of a bridge port. Without `link_local`, the port gets no IPv6 address."""
    named_alias = b"" if alias is None else codec.string_attribute(nl.IFLA_IFALIAS, alias)
    return _change_link_message(
        index,
        name,
        named_alias,
        b"" if link_local else _NO_LINK_LOCAL,
        codec.nested(
            nl.IFLA_LINKINFO,
            codec.attribute(nl.IFLA_INFO_SLAVE_KIND, b"bridge"),
            codec.nested_from_mapping(nl.IFLA_INFO_SLAVE_DATA, options),
        ),
        up=up,
    )


def set_link_up_promote_secondaries(index: int) -> Message:
    """Bring up a container's interface with `promote_secondaries`, so deleting the primary IP keeps the others."""
    return _change_link_message(index, "", _KEEP_SECONDARIES, up=True)


def disable_ipv6_link_local(index: int) -> Message:
    """Disable the automatic IPv6 link-local address of a host-side veth."""
    return _change_link_message(index, "", _NO_LINK_LOCAL)


def delete_link(index: int) -> Message:
    """Remove a device; removing one end of a veth pair removes both."""
    return Message(nl.RTM_DELLINK, 0, LINK.pack(nl.AF_UNSPEC, 0, index, 0, 0))


def get_namespace_id(descriptor: int) -> Message:
    """Request the nsid of the network namespace that a file descriptor refers to."""
    return Message(nl.RTM_GETNSID, 0, _NSID.pack(nl.AF_UNSPEC) + codec.u32(nl.NETNSA_FD, descriptor))


# Addresses and routes


def dump_addresses(index: int = 0, namespace: int | None = None) -> Message:
    """Request the addresses of one link (0: all links), optionally in another network namespace given by its nsid."""
    where = b"" if namespace is None else codec.u32(nl.IFA_TARGET_NETNSID, namespace)
    return Message(nl.RTM_GETADDR, 0, ADDRESS.pack(nl.AF_UNSPEC, 0, 0, 0, index) + where)


def _address_message(kind: int, flags: int, index: int, interface: IPInterface) -> Message:
    packed = interface.ip.packed
    body = (
        ADDRESS.pack(_FAMILY[interface.version], interface.network.prefixlen, 0, nl.RT_SCOPE_UNIVERSE, index)
        + codec.attribute(nl.IFA_LOCAL, packed)
        + codec.attribute(nl.IFA_ADDRESS, packed)
    )
    if interface.version == 6:
        body += codec.u32(nl.IFA_FLAGS, nl.IFA_F_NODAD)
    return Message(kind, flags, body)


def add_address(index: int, interface: IPInterface) -> Message:
    """Add an address, without duplicate address detection: the allocator assigns each address once."""
    return _address_message(nl.RTM_NEWADDR, nl.NLM_F_CREATE | nl.NLM_F_EXCL, index, interface)


def deprecate_address(index: int, interface: IPInterface) -> Message:
    """Give an IPv6 address a preferred lifetime of 0, so that the kernel avoids it as a source address."""
    message = _address_message(nl.RTM_NEWADDR, nl.NLM_F_REPLACE, index, interface)
    lifetimes = bytes(4) + b"\xff" * 4 + bytes(8)  # preferred, valid (forever), and two timestamps
    return message._replace(body=message.body + codec.attribute(nl.IFA_CACHEINFO, lifetimes))


def delete_address(index: int, interface: IPInterface) -> Message:
    """Remove an address."""
    return _address_message(nl.RTM_DELADDR, 0, index, interface)


def dump_routes(version: int) -> Message:
    """Request the routes of one address family."""
    return Message(nl.RTM_GETROUTE, 0, ROUTE.pack(_FAMILY[version], 0, 0, 0, 0, 0, 0, 0, 0))


def get_route(
    destination: IPAddress,
    source: IPAddress | None = None,
    ingress_index: int = 0,
    port: tuple[int, int] | None = None,
    *,
    fib_match: bool = False,
) -> Message:
    """Request a route lookup for an address. `ingress_index` is an ifindex, or 0 for locally generated traffic.

    `port` is the pair (IP protocol number, destination port), which ip rules can match. The reply names the routing
    table that matched; for IPv4, it does so only with the flag RTM_F_LOOKUP_TABLE. IPv6 does not need the flag, and a
    kernel with strict checking rejects it for IPv6. With `fib_match`, the reply is the whole matching route.
    """
    bits = destination.max_prefixlen
    flags = nl.RTM_F_LOOKUP_TABLE if destination.version == 4 else 0
    flags |= nl.RTM_F_FIB_MATCH if fib_match else 0
    body = ROUTE.pack(
        _FAMILY[destination.version], bits, bits if source else 0, 0, 0, 0, 0, 0, flags
    ) + codec.attribute(nl.RTA_DST, destination.packed)
    if source is not None:
        body += codec.attribute(nl.RTA_SRC, source.packed)
    if port is not None:
        body += codec.attribute(nl.RTA_IP_PROTO, bytes([port[0]])) + codec.attribute(nl.RTA_DPORT, port[1].to_bytes(2))
    return Message(nl.RTM_GETROUTE, 0, body + (codec.u32(nl.RTA_IIF, ingress_index) if ingress_index else b""))


def get_reply_route(client: IPAddress, server: IPAddress, protocol: int, port: int) -> Message:
    """Request the route of the replies from a local server's address and port."""
    lookup = get_route(client, server, port=(protocol, 0))
    return lookup._replace(body=lookup.body + codec.attribute(nl.RTA_SPORT, port.to_bytes(2)))


def add_route(
    index: int, destination: IPNetwork, gateway: IPAddress | None, options: Mapping[str, int] = MappingProxyType({})
) -> Message:
    """Add a route to the table in `options` (default: main). Fail if a route to that destination exists.

    Options are `mtu`, `advmss`, `priority`, `table` and `scope`.
    """
    scope = options.get("scope", nl.RT_SCOPE_LINK if gateway is None else nl.RT_SCOPE_UNIVERSE)
    table = options.get("table", nl.RT_TABLE_MAIN)
    body = ROUTE.pack(
        _FAMILY[destination.version],
        destination.prefixlen,
        0,
        0,
        table if table <= _LAST_SHORT_TABLE else nl.RT_TABLE_UNSPEC,
        nl.RTPROT_STATIC,
        scope,
        nl.RTN_UNICAST,
        0,
    )
    if destination.prefixlen:
        body += codec.attribute(nl.RTA_DST, destination.network_address.packed)
    if gateway is not None:
        body += codec.attribute(nl.RTA_GATEWAY, gateway.packed)
    metrics = [codec.u32(kind, options[key]) for key, kind in _METRICS.items() if key in options]
    body += codec.nested(nl.RTA_METRICS, *metrics) if metrics else b""
    body += b"".join(codec.u32(kind, options[key]) for key, kind in _ROUTE_OPTIONS.items() if key in options)
    return Message(nl.RTM_NEWROUTE, nl.NLM_F_CREATE | nl.NLM_F_EXCL, body + codec.u32(nl.RTA_OIF, index))


def delete_route(index: int, destination: IPNetwork, gateway: IPAddress | None, options: Mapping[str, int]) -> Message:
    """Revert `add_route` with the same arguments."""
    return Message(nl.RTM_DELROUTE, 0, add_route(index, destination, gateway, options).body)


# Forwarding entries and neighbours (hot)


def dump_fdb(device: int) -> Message:
    """Request the FDB entries of a bridge port: both the device's entries (self) and the bridge's (master)."""
    return Message(nl.RTM_GETNEIGH, 0, NEIGHBOUR.pack(nl.AF_BRIDGE, device, 0, 0, 0))


def dump_neighbours(version: int) -> Message:
    """Request all neighbours of one address family."""
    return Message(nl.RTM_GETNEIGH, 0, NEIGHBOUR.pack(_FAMILY[version], 0, 0, 0, 0))


def get_neighbour(device: int, address: IPAddress) -> Message:
    """Request the neighbour entry for an IP address on one device."""
    return Message(
        nl.RTM_GETNEIGH,
        0,
        NEIGHBOUR.pack(_FAMILY[address.version], device, 0, 0, 0) + codec.attribute(nl.NDA_DST, address.packed),
    )


def _vxlan_fdb_message(kind: int, flags: int, device: int, mac: bytes, vtep: bytes) -> Message:
    size = len(vtep)
    return Message(
        kind,
        flags,
        _FORWARD[size].pack(
            nl.AF_BRIDGE,
            device,
            nl.NUD_NOARP | nl.NUD_PERMANENT,
            nl.NTF_SELF,
            0,
            10,
            nl.NDA_LLADDR,
            mac,
            4 + size,
            nl.NDA_DST,
            vtep,
        ),
    )


def append_vxlan_fdb(device: int, mac: bytes, vtep: bytes) -> Message:
    """Append a VTEP to a MAC's VXLAN FDB entry. The all-zeros MAC is the flood list."""
    return _vxlan_fdb_message(nl.RTM_NEWNEIGH, nl.NLM_F_CREATE | nl.NLM_F_APPEND, device, mac, vtep)


def add_blackhole_fdb(device: int, mac: bytes, local_vtep: bytes) -> Message:
    """Blackhole a MAC, with a VXLAN FDB entry that points to an unused VNI at the loopback address `local_vtep`.

    The VXLAN device counts the dropped frames as errors. The loopback address is needed because the device rejects an
    FDB entry without a destination.
    """
    kind, flags, body = append_vxlan_fdb(device, mac, local_vtep)
    return Message(kind, flags, body + _NO_NETWORK)


def delete_blackhole_fdb(device: int, mac: bytes, local_vtep: bytes) -> Message:
    """Revert `add_blackhole_fdb`."""
    kind, flags, body = delete_vxlan_fdb(device, mac, local_vtep)
    return Message(kind, flags, body + _NO_NETWORK)


def dump_multicast_groups() -> Message:
    """Request the multicast groups and multicast router ports of all bridges."""
    return Message(nl.RTM_GETMDB, 0, BRIDGE_PORT.pack(nl.AF_BRIDGE, 0))


def set_vxlan_fdb(device: int, mac: bytes, vtep: bytes) -> Message:
    """Set the VXLAN FDB entry that forwards a MAC to a single VTEP."""
    return _vxlan_fdb_message(nl.RTM_NEWNEIGH, nl.NLM_F_CREATE | nl.NLM_F_REPLACE, device, mac, vtep)


def delete_vxlan_fdb(device: int, mac: bytes, vtep: bytes) -> Message:
    """Delete a VXLAN FDB entry that `append_vxlan_fdb` or `set_vxlan_fdb` has added."""
    return _vxlan_fdb_message(nl.RTM_DELNEIGH, 0, device, mac, vtep)


def set_bridge_fdb(device: int, mac: bytes) -> Message:
    """Add a static, externally learned bridge FDB entry that forwards `mac` to the bridge port `device`."""
    return Message(
        nl.RTM_NEWNEIGH,
        nl.NLM_F_CREATE | nl.NLM_F_REPLACE,
        _PORT.pack(nl.AF_BRIDGE, device, nl.NUD_NOARP, nl.NTF_MASTER | nl.NTF_EXT_LEARNED, 0, 10, nl.NDA_LLADDR, mac),
    )


def delete_bridge_fdb(device: int, mac: bytes) -> Message:
    """Revert `set_bridge_fdb`."""
    return Message(
        nl.RTM_DELNEIGH, 0, _PORT.pack(nl.AF_BRIDGE, device, nl.NUD_NOARP, nl.NTF_MASTER, 0, 10, nl.NDA_LLADDR, mac)
    )


def set_neighbour_timers(
    device: int, version: int, *, reachable_s: int, first_probe_s: int, unicast_probes: int
) -> Message:
    """Set a device's `base_reachable_time`, `delay_first_probe_time` and `ucast_solicit` neighbour parameters."""
    family, name = _TABLE_OF_NEIGHBOURS[version]
    parameters = codec.nested(
        nl.NDTA_PARMS,
        codec.u32(nl.NDTPA_IFINDEX, device),
        codec.u64(nl.NDTPA_BASE_REACHABLE_TIME, reachable_s * 1000),
        codec.u64(nl.NDTPA_DELAY_PROBE_TIME, first_probe_s * 1000),
        codec.u32(nl.NDTPA_UCAST_PROBES, unicast_probes),
    )
    return Message(nl.RTM_SETNEIGHTBL, 0, _TABLE.pack(family) + codec.string_attribute(nl.NDTA_NAME, name) + parameters)


def _neighbour_message(
    kind: int, flags: int, device: int, address: bytes, mac: bytes, state: int = nl.NUD_PERMANENT
) -> Message:
    size = len(address)
    family, layout = _NEIGHBOUR[size]
    return Message(
        kind,
        flags,
        layout.pack(
            family,
            device,
            state,
            0,
            0,
            4 + size,
            nl.NDA_DST,
            address,
            10,
            nl.NDA_LLADDR,
            mac,
            5,
            nl.NDA_PROTOCOL,
            PROTOCOL,
        ),
    )


def set_neighbour(device: int, address: bytes, mac: bytes) -> Message:
    """Set a neighbour entry (IP address to MAC) on the bridge."""
    return _neighbour_message(nl.RTM_NEWNEIGH, nl.NLM_F_CREATE | nl.NLM_F_REPLACE, device, address, mac)


def set_stale_neighbour(device: int, address: bytes, mac: bytes) -> Message:
    """Set a neighbour entry that the kernel verifies and expires like a learned entry."""
    return _neighbour_message(nl.RTM_NEWNEIGH, nl.NLM_F_CREATE | nl.NLM_F_REPLACE, device, address, mac, nl.NUD_STALE)


def delete_neighbour(device: int, address: bytes, mac: bytes) -> Message:
    """Revert `set_neighbour`."""
    return _neighbour_message(nl.RTM_DELNEIGH, 0, device, address, mac)
