"""The nftables table that counts the connections of containers, and the decoding of its elements. No I/O.

    table bridge weave_flows          key of each set: client . server . protocol . server port
        opened4, opened6              connections that a container of this host opened
        carried4, carried6            bytes of the opened connections, in both directions
        served4, served6              connections that a container of this host accepted
        opened_quota4, opened_quota6  a token bucket for the new flows of each client
        served_quota4, served_quota6  the same for each server
        missed4, missed6              by client: packets that started no flow, because the client was beyond its quota
        probes4, probes6              client . client port of the probes of `weave check`, which are never counted
        foreign_ports                 the ifindexes of the containers' ports on Docker's and Podman's bridges

A TCP connection is counted when it is accepted (SYN and ACK), so attempts to reach a closed port do not count. A SYN
or an RST adds no bytes either: it would refresh a flow that policy now denies, or whose server has gone. A UDP
flow is counted at its first packet. The client's host does the counting; for a client outside weave, the server's host
does.

Each container has a quota of new flows per second. Beyond their quotas, all containers share one further rate limit.
So no container fills a set between two polls, and a poll evicts the elements of the busiest containers. Packets are
not affected.
"""

from collections.abc import Iterable, Iterator, Mapping
from operator import itemgetter
from typing import NamedTuple

from weave.model.addresses import IPAddress, ip_address
from weave.model.containers.foreign_interfaces import PROXY_PORT_PREFIX
from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP
from weave.model.quota import order_by_quota
from weave.net.naming import HOST_PREFIX
from weave.netlink.netfilter.nftables import NFPROTO_BRIDGE, NftSetElement
from weave.netlink.netfilter.set_elements import ElementWithCounters
from weave.nft.hooks import FLOWS, HTTP_PROXY_GROUP, PROBE_TTLS, TUNNELS
from weave.nft.marks import FROM_PROXY
from weave.nft.rules.foreign_ports import encode_ifindex
from weave.nft.table import Chain, NftSet, SetUpdateMethod, Table, base_chain

SETS = ("opened4", "opened6", "carried4", "carried6", "served4", "served6", "missed4", "missed6")
FOREIGN_PORTS = "foreign_ports"
MAX_ELEMENTS = 32768
"""The maximum size of each nftables set. Reading a full set takes half a second."""
HIGH_WATER = MAX_ELEMENTS * 3 // 4
"""The set size above which elements are evicted."""
LOW_WATER = MAX_ELEMENTS // 2
"""The set size after an eviction."""
SHARED_FLOWS_PER_S = 300
SHARED_BURST = 3000
QUOTA_FLOWS_PER_S = 5
QUOTA_BURST = 300
QUOTA_TIMEOUT = "1m"
"""An idle token bucket is full again after this time."""
RESERVED_ELEMENTS = SHARED_BURST + 4 * QUOTA_BURST
"""The part of a set that is kept free for bursts."""
MAX_CONTAINER_IPS = 4096
IDLE_TIMEOUT = "15m"
"""The idle timeout of a set element, long enough for the router to read the element first."""
BYTES_TIMEOUT = "1d"
"""The timeout of `carried4` and `carried6`: the bytes of a long connection are counted for a day."""
MAX_PROBES = 4096
PROBE_TIMEOUT = "20s"
"""How long the packets of a probe's connection are not counted. `weave check` waits 15 s for a site."""
PROTOCOLS = {IPPROTO_TCP: "tcp", IPPROTO_UDP: "udp"}

_ACCEPTED = f"meta l4proto {IPPROTO_TCP} tcp flags & (syn | ack) == (syn | ack)"
_IS_SYN_OR_RST = f"meta l4proto {IPPROTO_TCP} tcp flags & (syn | rst) != 0"
_IS_UDP = f"meta l4proto {IPPROTO_UDP}"
_QUOTA = f"limit rate over {QUOTA_FLOWS_PER_S}/second burst {QUOTA_BURST} packets"
_WITHIN_SHARED_LIMIT = f"limit rate {SHARED_FLOWS_PER_S}/second burst {SHARED_BURST} packets return"
_PROBE = "{probe_ttl} update @probes{version} {{ {sender} }} accept"
_PROBE_REPLY = "{receiver} @probes{version} accept"
_PROBE_REQUEST = "{sender} @probes{version} accept"
"""Also matches the last ACK of a probe, which the kernel sends with the default TTL."""
_ARRIVING = (
    f"{_IS_SYN_OR_RST} goto opening_tcp",
    _PROBE_REPLY,
    "{reply} @carried{version} accept",
    _PROBE,
    f"{_IS_UDP} goto served_udp",
)
_BETWEEN_CONTAINERS = (
    f"{_IS_SYN_OR_RST} goto opening_tcp",
    _PROBE,
    _PROBE_REQUEST,
    "{request} @carried{version} accept",
    _PROBE_REPLY,
    "{reply} @carried{version} accept",
    f"{_IS_UDP} goto opened_udp",
)
_CHAINS = {
    "opening_tcp": (f"{_ACCEPTED} goto opened_tcp", _PROBE),
    "serving_tcp": (f"{_ACCEPTED} goto served_tcp", _PROBE),
    "opened_tcp": (
        _PROBE_REPLY,
        "{reply} != @opened{version} update @opened_quota{version} {{ {ip} daddr {quota} }} jump opened_over_quota",
        "update @opened{version} {{ {reply} counter }} update @carried{version} {{ {reply} counter }}",
    ),
    "served_tcp": (
        _PROBE_REPLY,
        "{reply} != @served{version} update @served_quota{version} {{ {ip} saddr {quota} }} jump served_over_quota",
        "update @served{version} {{ {reply} counter }}",
    ),
    "opened_over_quota": (
        _WITHIN_SHARED_LIMIT,
        _IS_UDP + " update @missed{version} {{ {ip} saddr counter }} accept",
        "update @missed{version} {{ {ip} daddr counter }}",
        "accept",
    ),
    "served_over_quota": (_WITHIN_SHARED_LIMIT, "accept"),
    "to_proxy": (_PROBE,),
    "opened_udp": (
        _PROBE_REPLY,
        "update @opened_quota{version} {{ {ip} saddr {quota} }} jump opened_over_quota",
        "update @opened{version} {{ {request} counter }} update @carried{version} {{ {request} counter }}",
    ),
    "served_udp": (
        "{request} @served{version} update @served{version} {{ {request} counter }} accept",
        "update @served_quota{version} {{ {ip} daddr {quota} }} jump served_over_quota",
        "update @served{version} {{ {request} counter }}",
    ),
    "sent_udp": ("{reply} @served{version} accept", "goto opened_udp"),
    "outbound": (
        f"{_IS_SYN_OR_RST} goto serving_tcp",
        _PROBE,
        _PROBE_REQUEST,
        "{request} @carried{version} accept",
        f"{_IS_UDP} goto sent_udp",
    ),
    "from_proxy": (f"{_IS_SYN_OR_RST} goto opening_tcp", _PROBE_REPLY, "{reply} @carried{version} accept"),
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
    flow = "{address} . {address} . inet_proto . inet_service"
    sets = [
        NftSet(
            f"{name}{version}",
            f"type {key.format(address=f'ipv{version}_addr')}; size {size}; flags dynamic,timeout; timeout {timeout};",
            update_method=SetUpdateMethod.DYNAMIC,
        )
        for name, key, size, timeout in (
            ("opened", flow, MAX_ELEMENTS, IDLE_TIMEOUT),
            ("carried", flow, MAX_ELEMENTS, BYTES_TIMEOUT),
            ("served", flow, MAX_ELEMENTS, IDLE_TIMEOUT),
            ("opened_quota", "{address}", MAX_CONTAINER_IPS, QUOTA_TIMEOUT),
            ("served_quota", "{address}", MAX_CONTAINER_IPS, QUOTA_TIMEOUT),
            ("missed", "{address}", MAX_CONTAINER_IPS, IDLE_TIMEOUT),
            ("probes", "{address} . inet_service", MAX_PROBES, PROBE_TIMEOUT),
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
                ip=family,
                quota=_QUOTA,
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
    """Return the elements to evict from each nearly full nftables set: those of the busiest containers.

    A container first loses the elements whose counters are the same as in the previous poll, `before`.
    """
    evicted = {}
    for name, counted in totals.items():
        if len(counted) > HIGH_WATER:
            idle = {key for key, total in before.get(name, {}).items() if counted.get(key) == total}
            size = 4 if name.endswith("4") else 16
            container = slice(size, 2 * size) if name.startswith("served") else slice(size)
            evicted[name] = order_by_quota(sorted(counted, key=idle.__contains__), itemgetter(container))[LOW_WATER:]
    return evicted


def seconds_until_full(totals: Totals) -> float:
    """Return how soon a set can be full, if the containers start flows as fast as the rate limits allow."""
    return (MAX_ELEMENTS - RESERVED_ELEMENTS - max(map(len, totals.values()), default=0)) / SHARED_FLOWS_PER_S
