"""The nftables table that counts the connections of containers, and the decoding of its elements. No I/O.

    table bridge weave_flows          key of each set: client . server . protocol . server port
        opened4, opened6              connections that a container of this host opened
        carried4, carried6            bytes of the opened connections, in both directions
        served4, served6              connections that a container of this host accepted
        probes4, probes6              client . client port of the probes of `weave check`, which start no flow
        foreign_ports                 the ifindexes of the containers' ports on Docker's and Podman's bridges

A TCP connection is counted when it is accepted (SYN and ACK), so attempts to reach a closed port do not count. A SYN
or an RST adds no bytes either: it would refresh a flow that policy now denies, or whose server has gone. A UDP
flow is counted at its first packet. The client's host does the counting; for a client outside weave, the server's host
does. New UDP flows are counted at a limited rate, so that a port scan does not fill the sets. A full set
accepts no new elements; packets are not affected.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from weave.model.addresses import IPAddress, ip_address
from weave.model.foreign_interfaces import PROXY_PORT_PREFIX
from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP
from weave.net.naming import HOST_PREFIX
from weave.netlink.nftables import NFPROTO_BRIDGE, NftSetElement
from weave.netlink.set_elements import ElementWithCounters
from weave.nft.foreign_ports import encode_ifindex
from weave.nft.hooks import FLOWS, HTTP_PROXY_GROUP, PROBE_TTLS, TUNNELS
from weave.nft.marks import FROM_PROXY
from weave.nft.table import Chain, NftSet, SetUpdateMethod, Table, base_chain

SETS = ("opened4", "opened6", "carried4", "carried6", "served4", "served6")
FOREIGN_PORTS = "foreign_ports"
MAX_ELEMENTS = 32768
"""The maximum size of each nftables set. Reading a full set takes half a second."""
HIGH_WATER = MAX_ELEMENTS * 3 // 4
"""The set size above which idle elements are evicted."""
IDLE_TIMEOUT = "15m"
"""The idle timeout of a set element, long enough for the router to read the element first."""
BYTES_TIMEOUT = "1d"
"""The timeout of `carried4` and `carried6`: the bytes of a long connection are counted for a day."""
MAX_PROBES = 4096
PROBE_TIMEOUT = "5s"
"""How long the replies to a probe are not counted. `weave check` waits 1.5 s for a reply."""
PROTOCOLS = {IPPROTO_TCP: "tcp", IPPROTO_UDP: "udp"}

_ACCEPTED = f"meta l4proto {IPPROTO_TCP} tcp flags & (syn | ack) == (syn | ack)"
_IS_SYN_OR_RST = f"meta l4proto {IPPROTO_TCP} tcp flags & (syn | rst) != 0"
_IS_UDP = f"meta l4proto {IPPROTO_UDP}"
_TOO_MANY = "limit rate over 300/second burst 3000 packets accept"
_PROBE = "{probe_ttl} update @probes{version} {{ {sender} }} accept"
_PROBE_REPLY = "{receiver} @probes{version} accept"
_ARRIVING = (
    f"{_IS_SYN_OR_RST} goto opening_tcp",
    "{reply} @carried{version} accept",
    _PROBE,
    f"{_IS_UDP} goto served_udp",
)
_BETWEEN_CONTAINERS = (
    f"{_IS_SYN_OR_RST} goto opening_tcp",
    "{request} @carried{version} accept",
    "{reply} @carried{version} accept",
    _PROBE,
    f"{_IS_UDP} goto opened_udp",
)
_CHAINS = {
    "opening_tcp": (f"{_ACCEPTED} goto opened_tcp", _PROBE),
    "serving_tcp": (f"{_ACCEPTED} goto served_tcp", _PROBE),
    "opened_tcp": (
        _PROBE_REPLY,
        "update @opened{version} {{ {reply} counter }} update @carried{version} {{ {reply} counter }}",
    ),
    "served_tcp": (_PROBE_REPLY, "update @served{version} {{ {reply} counter }}"),
    "to_proxy": (_PROBE,),
    "opened_udp": (
        _PROBE_REPLY,
        _TOO_MANY,
        "update @opened{version} {{ {request} counter }} update @carried{version} {{ {request} counter }}",
    ),
    "served_udp": (
        "{request} @served{version} update @served{version} {{ {request} counter }} accept",
        _TOO_MANY,
        _PROBE_REPLY,
        "update @served{version} {{ {request} counter }}",
    ),
    "sent_udp": ("{reply} @served{version} accept", "goto opened_udp"),
    "outbound": (
        f"{_IS_SYN_OR_RST} goto serving_tcp",
        "{request} @carried{version} accept",
        _PROBE,
        f"{_IS_UDP} goto sent_udp",
    ),
    "from_proxy": (f"{_IS_SYN_OR_RST} goto opening_tcp", "{reply} @carried{version} accept"),
    "same_host": (
        f"meta iifgroup {HTTP_PROXY_GROUP} goto from_proxy",
        f'iifname != "{HOST_PREFIX}*" goto foreign_bridge',
        *_BETWEEN_CONTAINERS,
    ),
    "foreign_bridge": (
        f"iif != @{FOREIGN_PORTS} goto to_foreign_port",
        f"oif != @{FOREIGN_PORTS} goto outbound",
        *_BETWEEN_CONTAINERS,
    ),
    "to_foreign_port": (f"oif != @{FOREIGN_PORTS} accept", *_ARRIVING),
}
_HOOKS = {
    "forward": (
        f"meta oifgroup {TUNNELS} goto outbound",
        f"meta oifgroup {HTTP_PROXY_GROUP} goto to_proxy",
        f"meta iifgroup != {TUNNELS} goto same_host",
        *_ARRIVING,
    ),
    "input": (
        f'iifname "{HOST_PREFIX}*" goto outbound',
        f"iif @{FOREIGN_PORTS} goto outbound",
        f'iifname "{PROXY_PORT_PREFIX}*" goto outbound',
    ),
    "output": (f'oifname != "{HOST_PREFIX}*" goto to_foreign_port', f"{FROM_PROXY.match()} accept", *_ARRIVING),
}
"""`forward` sees what a bridge forwards: packets to other hosts, between containers of this host, and from other hosts.
The HTTP proxy makes two connections of one; only that with the client is counted. `input` sees what the host receives,
`output` what it sends. All three see the packets of other bridges, too. On such a bridge, the frames between a
container and the proxy bypass these hooks, so the proxy's connection with the other endpoint is counted.

Each frame of a connection passes these rules, so frequent ones come first. A comparison of names costs three times as
much as one of groups, and so does a jump to another chain."""

Totals = Mapping[str, Mapping[bytes, int]]
"""The kernel's counters, by set and key: bytes in `carried4` and `carried6`, connections in the others."""


class FlowKey(NamedTuple):
    """The key of a flow: client, server and server port."""

    client: IPAddress
    server: IPAddress
    protocol: int
    port: int


def build_flow_counter_table(foreign_ports: Iterable[int] = ()) -> Table:
    """Return the table that counts connections, on weave's ports and on the ports with these ifindexes."""
    sets = [
        NftSet(
            name,
            f"type ipv{name[-1]}_addr . ipv{name[-1]}_addr . inet_proto . inet_service; "
            f"size {MAX_ELEMENTS}; flags dynamic,timeout; "
            f"timeout {BYTES_TIMEOUT if name.startswith('carried') else IDLE_TIMEOUT};",
            update_method=SetUpdateMethod.DYNAMIC,
        )
        for name in SETS
    ]
    sets += [
        NftSet(
            f"probes{version}",
            f"type ipv{version}_addr . inet_service; size {MAX_PROBES}; flags dynamic,timeout; "
            f"timeout {PROBE_TIMEOUT};",
            update_method=SetUpdateMethod.DYNAMIC,
        )
        for version in (4, 6)
    ]
    sets.append(NftSet(FOREIGN_PORTS, "type iface_index;", frozenset(map(str, foreign_ports)), SetUpdateMethod.NETLINK))
    return Table(
        FLOWS,
        sets,
        [
            *(Chain(name, tuple(_expand_ip_families(rules))) for name, rules in _CHAINS.items()),
            *(base_chain(FLOWS, name, _expand_ip_families(rules)) for name, rules in _HOOKS.items()),
        ],
    )


def foreign_port_elements(ifindexes: Iterable[int]) -> list[NftSetElement]:
    """Return the set elements that turn counting on for these ports."""
    return [
        NftSetElement(NFPROTO_BRIDGE, FLOWS.name, FOREIGN_PORTS, encode_ifindex(index)) for index in sorted(ifindexes)
    ]


def _expand_ip_families(rules: Iterable[str]) -> Iterator[str]:
    """Yield the rules in nft syntax. A rule with placeholders expands to an IPv4 rule and an IPv6 rule."""
    for rule in rules:
        if "{" not in rule:
            yield rule
            continue
        for family, version, protocol in (("ip", "4", "ip protocol"), ("ip6", "6", "meta l4proto")):
            yield rule.format(
                request=f"{family} saddr . {family} daddr . {protocol} . th dport",
                reply=f"{family} daddr . {family} saddr . {protocol} . th sport",
                sender=f"{family} saddr . th sport",
                receiver=f"{family} daddr . th dport",
                probe_ttl=f"{'ip ttl' if version == '4' else 'ip6 hoplimit'} {PROBE_TTLS[0]}-{PROBE_TTLS[-1]}",
                version=version,
            )


def read_counter_totals(
    name: str, elements: Iterable[ElementWithCounters], interned_keys: dict[bytes, bytes]
) -> dict[bytes, int]:
    """Return the counter of each element of an nftables set: bytes for `carried4` and `carried6`, otherwise packets.

    Most flows are in two sets. Calls with the same `interned_keys` share one key object per flow, to save memory.
    """
    intern = interned_keys.setdefault
    if name.startswith("carried"):
        return {intern(element.key, element.key): element.bytes for element in elements}
    return {intern(element.key, element.key): element.packets for element in elements}


def decode_flow_key(key: bytes) -> FlowKey:
    """Decode a flow's nftables set key: client IP, server IP, protocol (padded to 4 bytes) and port (likewise)."""
    size = (len(key) - 8) // 2
    return FlowKey(ip_address(key[:size]), ip_address(key[size : 2 * size]), key[2 * size], int.from_bytes(key[-4:-2]))


def encode_flow_key(client: bytes, server: bytes, protocol: int, port: int) -> bytes:
    """Encode a flow as a key of the nftables sets that count flows. `client` and `server` are packed addresses."""
    return client + server + bytes([protocol, 0, 0, 0]) + port.to_bytes(2) + bytes(2)


def select_counters_to_evict(totals: Totals, before: Totals) -> dict[str, list[bytes]]:
    """Return the elements to evict from each nearly full nftables set.

    An element is evicted if its counter is the same as in the previous poll, `before`.
    """
    return {
        name: [key for key, total in counted.items() if before.get(name, {}).get(key) == total]
        for name, counted in totals.items()
        if len(counted) > HIGH_WATER
    }
