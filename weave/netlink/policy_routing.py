"""Build the rtnetlink requests for policy routing. No I/O. Source: linux/fib_rules.h."""

import struct
from typing import NamedTuple

from weave.model.addresses import IPAddress, IPNetwork, ip_address, ip_network
from weave.model.protocols import IPPROTO_UDP
from weave.netlink import codec
from weave.netlink import constants as nl
from weave.netlink.codec import Message
from weave.netlink.messages import LINK, PROTOCOL, ROUTE

_FRA_DST = 1
_FRA_SRC = 2
_FRA_IIFNAME = 3
_FRA_PRIORITY = 6
_FRA_FWMARK = 10
_FRA_SUPPRESS_PREFIXLEN = 14
_FRA_TABLE = 15
_FRA_FWMASK = 16
_FRA_OIFNAME = 17
_FRA_UID_RANGE = 20
_FRA_PROTOCOL = 21
_FRA_IP_PROTO = 22
_FRA_SPORT_RANGE = 23
_FRA_DPORT_RANGE = 24
_OTHER_SELECTORS = frozenset(
    {
        _FRA_DST,
        _FRA_IIFNAME,
        _FRA_FWMASK,
        _FRA_OIFNAME,
        _FRA_UID_RANGE,
        _FRA_IP_PROTO,
        _FRA_SPORT_RANGE,
        _FRA_DPORT_RANGE,
    }
)
"""The attributes by which a rule matches more than the source address."""
_FIB_RULE_INVERT = 2
_NOT_SUPPRESSED = 0xFFFFFFFF
_RTA_PREFSRC = 7
_RTA_MARK = 16
_RTA_UID = 25
_MAX_UID = 0xFFFFFFFE
_RTN_LOCAL = 2
_RT_SCOPE_HOST = 254
_TO_TABLE = 1
_IPV4_DEVCONF_RP_FILTER = 8
_RP_FILTER_LOOSE = 2
_IPV4_DEVCONF_SRC_VMARK = 24
_RTNH_F_ONLINK = 4
_PORT_RANGE = struct.Struct("=HH")
_FAMILY = {4: nl.AF_INET, 6: nl.AF_INET6}


class Rule(NamedTuple):
    """An ip rule."""

    priority: int
    destination: IPNetwork | None
    is_added_by_weave: bool
    """Whether `add_lookup_main_rule` has added the rule."""
    table: int = 0
    source: IPNetwork | None = None
    """The prefix of a plain rule `from PREFIX lookup TABLE`; None for every other rule."""
    fwmark: int = 0
    fwmask: int = 0
    iif: str = ""


class SocketRule(NamedTuple):
    """An ip rule that selects the routing table for the packets of local sockets. Any selector is optional."""

    version: int
    priority: int
    table: int
    source: IPAddress | None = None
    destination: IPNetwork | None = None
    protocol: int = 0
    source_ports: tuple[int, int] | None = None
    """The first and the last port."""
    fwmark: int = 0
    fwmask: int = 0
    iif: str = ""


def _pack_socket_rule(rule: SocketRule) -> bytes:
    body = _pack_rule(
        rule.version,
        rule.priority,
        rule.table,
        0 if rule.destination is None else rule.destination.prefixlen,
        0 if rule.source is None else rule.source.max_prefixlen,
    )
    if rule.source is not None:
        body += codec.attribute(_FRA_SRC, rule.source.packed)
    if rule.destination is not None:
        body += codec.attribute(_FRA_DST, rule.destination.network_address.packed)
    if rule.protocol:
        body += codec.u8(_FRA_IP_PROTO, rule.protocol)
    if rule.source_ports is not None:
        body += codec.attribute(_FRA_SPORT_RANGE, _PORT_RANGE.pack(*rule.source_ports))
    if rule.fwmask:
        body += codec.u32(_FRA_FWMARK, rule.fwmark) + codec.u32(_FRA_FWMASK, rule.fwmask)
    if rule.iif:
        body += codec.string_attribute(_FRA_IIFNAME, rule.iif)
    return body


def add_socket_rule(rule: SocketRule) -> Message:
    """Add an ip rule with weave's protocol number. Fail with EEXIST if the rule exists."""
    body = _pack_socket_rule(rule) + codec.u8(_FRA_PROTOCOL, PROTOCOL)
    return Message(nl.RTM_NEWRULE, nl.NLM_F_CREATE | nl.NLM_F_EXCL, body)


def delete_socket_rule(rule: SocketRule) -> Message:
    """Delete an ip rule, whatever its protocol number."""
    return Message(nl.RTM_DELRULE, 0, _pack_socket_rule(rule))


def read_socket_rule(version: int, body: bytes) -> SocketRule:
    """Decode one reply to `dump_rules`."""
    rule = read_rule(body)
    attributes = codec.read_attributes(body, ROUTE.size)
    return SocketRule(
        version,
        rule.priority,
        rule.table,
        ip_address(attributes[_FRA_SRC]) if _FRA_SRC in attributes else None,
        rule.destination,
        int.from_bytes(attributes.get(_FRA_IP_PROTO, b"")),
        _PORT_RANGE.unpack(attributes[_FRA_SPORT_RANGE]) if _FRA_SPORT_RANGE in attributes else None,
        rule.fwmark,
        rule.fwmask,
        rule.iif,
    )


def dump_rules(version: int) -> Message:
    """Request the ip rules of one address family."""
    return Message(nl.RTM_GETRULE, 0, ROUTE.pack(_FAMILY[version], 0, 0, 0, 0, 0, 0, 0, 0))


def read_rule(body: bytes) -> Rule:
    """Decode one reply to `dump_rules`."""
    _, destination_bits, source_bits, tos, _, _, _, action, flags = codec.read_fixed_header(ROUTE, body)
    attributes = codec.read_attributes(body, ROUTE.size)
    is_plain = (
        (tos, action, flags & _FIB_RULE_INVERT) == (0, _TO_TABLE, 0)
        and _OTHER_SELECTORS.isdisjoint(attributes)
        and codec.read_u32(attributes.get(_FRA_SUPPRESS_PREFIXLEN), _NOT_SUPPRESSED) == _NOT_SUPPRESSED
    )
    return Rule(
        priority=codec.read_u32(attributes.get(_FRA_PRIORITY)),
        destination=_read_prefix(attributes.get(_FRA_DST), destination_bits),
        is_added_by_weave=attributes.get(_FRA_PROTOCOL) == bytes([PROTOCOL]),
        table=codec.read_u32(attributes.get(_FRA_TABLE)),
        source=_read_prefix(attributes.get(_FRA_SRC), source_bits) if is_plain else None,
        fwmark=codec.read_u32(attributes.get(_FRA_FWMARK)),
        fwmask=codec.read_u32(attributes.get(_FRA_FWMASK)),
        iif=codec.read_text(attributes.get(_FRA_IIFNAME)),
    )


def read_uid_unlike_root(rule: bytes) -> int:
    """Return a user that a reply to `dump_rules` treats unlike root; 0 if the rule does not match the user."""
    if (uid_range := codec.read_attributes(rule, ROUTE.size).get(_FRA_UID_RANGE)) is None:
        return 0
    first, last = struct.unpack("=II", uid_range)
    return int(first or min(last + 1, _MAX_UID))


def _read_prefix(address: bytes | None, length: int) -> IPNetwork | None:
    return None if address is None else ip_network((ip_address(address), length), strict=False)


def _pack_rule(version: int, priority: int, table: int, destination_bits: int = 0, source_bits: int = 0) -> bytes:
    return (
        ROUTE.pack(_FAMILY[version], destination_bits, source_bits, 0, 0, 0, 0, _TO_TABLE, 0)
        + codec.u32(_FRA_PRIORITY, priority)
        + codec.u32(_FRA_TABLE, table)
    )


def _pack_main_table_rule(priority: int, destination: IPNetwork) -> bytes:
    return (
        _pack_rule(destination.version, priority, nl.RT_TABLE_MAIN, destination_bits=destination.prefixlen)
        + codec.attribute(_FRA_DST, destination.network_address.packed)
        + codec.u8(_FRA_PROTOCOL, PROTOCOL)
    )


def add_lookup_main_rule(priority: int, destination: IPNetwork) -> Message:
    """Add the rule `to DESTINATION lookup main`."""
    return Message(nl.RTM_NEWRULE, nl.NLM_F_CREATE | nl.NLM_F_EXCL, _pack_main_table_rule(priority, destination))


def delete_lookup_main_rule(priority: int, destination: IPNetwork) -> Message:
    """Revert `add_lookup_main_rule`."""
    return Message(nl.RTM_DELRULE, 0, _pack_main_table_rule(priority, destination))


def add_fwmark_rule(
    version: int, priority: int, table: int, *, mark: int, mask: int, iif: str, source: IPNetwork | None = None
) -> Message:
    """Add the rule `from SOURCE fwmark MARK/MASK iif IIF lookup TABLE`. Fail with EEXIST if the rule exists."""
    return Message(
        nl.RTM_NEWRULE,
        nl.NLM_F_CREATE | nl.NLM_F_EXCL,
        _pack_rule(version, priority, table, source_bits=0 if source is None else source.prefixlen)
        + (b"" if source is None else codec.attribute(_FRA_SRC, source.network_address.packed))
        + codec.u32(_FRA_FWMARK, mark)
        + codec.u32(_FRA_FWMASK, mask)
        + codec.string_attribute(_FRA_IIFNAME, iif),
    )


def add_udp_port_rule(version: int, priority: int, table: int, port: int) -> Message:
    """Add the rule `iif lo ipproto udp dport PORT lookup TABLE`. Fail with EEXIST if the rule exists."""
    return Message(
        nl.RTM_NEWRULE,
        nl.NLM_F_CREATE | nl.NLM_F_EXCL,
        _pack_rule(version, priority, table)
        + codec.string_attribute(_FRA_IIFNAME, "lo")
        + codec.u8(_FRA_IP_PROTO, IPPROTO_UDP)
        + codec.attribute(_FRA_DPORT_RANGE, struct.pack("=HH", port, port)),
    )


def delete_rule(version: int, priority: int, table: int, *, iif: str) -> Message:
    """Revert `add_fwmark_rule`."""
    return Message(nl.RTM_DELRULE, 0, _pack_rule(version, priority, table) + codec.string_attribute(_FRA_IIFNAME, iif))


def _pack_default_route(
    version: int, table: int, scope: int, route_type: int = nl.RTN_UNICAST, flags: int = 0
) -> bytes:
    return ROUTE.pack(
        _FAMILY[version], 0, 0, 0, nl.RT_TABLE_UNSPEC, nl.RTPROT_STATIC, scope, route_type, flags
    ) + codec.u32(nl.RTA_TABLE, table)


def set_default_route(
    version: int, table: int, device: int, gateway: IPAddress | None, *, is_on_link: bool = False
) -> Message:
    """Add or replace the default route of a table. With `is_on_link`, the gateway needs no route."""
    flags = _RTNH_F_ONLINK if is_on_link else 0
    via = b"" if gateway is None else codec.attribute(nl.RTA_GATEWAY, gateway.packed)
    return Message(
        nl.RTM_NEWROUTE,
        nl.NLM_F_CREATE | nl.NLM_F_REPLACE,
        _pack_default_route(version, table, nl.RT_SCOPE_UNIVERSE, flags=flags) + codec.u32(nl.RTA_OIF, device) + via,
    )


def set_local_default_route(version: int, table: int, loopback: int) -> Message:
    """Add or replace the route `local default dev lo` of a table. In IPv4, its source address is 127.0.0.1."""
    source = codec.attribute(_RTA_PREFSRC, ip_address("127.0.0.1").packed) if version == 4 else b""
    return Message(
        nl.RTM_NEWROUTE,
        nl.NLM_F_CREATE | nl.NLM_F_REPLACE,
        _pack_default_route(version, table, _RT_SCOPE_HOST, _RTN_LOCAL) + codec.u32(nl.RTA_OIF, loopback) + source,
    )


def delete_default_route(version: int, table: int) -> Message:
    """Revert `set_default_route`."""
    return Message(nl.RTM_DELROUTE, 0, _pack_default_route(version, table, nl.RT_SCOPE_UNIVERSE))


def with_mark(lookup: Message, mark: int) -> Message:
    """Return a request of `get_route` for a packet with this mark."""
    return lookup._replace(body=lookup.body + codec.u32(_RTA_MARK, mark))


def with_uid(lookup: Message, uid: int) -> Message:
    """Return a route lookup for the sockets of a user."""
    return lookup._replace(body=lookup.body + codec.u32(_RTA_UID, uid))


def set_src_valid_mark(device: int) -> Message:
    """Make the reverse path filter of a device use the packet's mark in its route lookup."""
    return _set_ipv4_devconf(device, _IPV4_DEVCONF_SRC_VMARK, 1)


def set_loose_rp_filter(device: int) -> Message:
    """Make the reverse path filter of a device accept each source that has a route through any device."""
    return _set_ipv4_devconf(device, _IPV4_DEVCONF_RP_FILTER, _RP_FILTER_LOOSE)


def _set_ipv4_devconf(device: int, setting: int, value: int) -> Message:
    return Message(
        nl.RTM_NEWLINK,
        0,
        LINK.pack(0, 0, device, 0, 0)
        + codec.nested(
            nl.IFLA_AF_SPEC, codec.nested(nl.AF_INET, codec.nested(nl.IFLA_INET_CONF, codec.u32(setting, value)))
        ),
    )
