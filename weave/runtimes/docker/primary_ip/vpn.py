"""Derive from a container's own NAT rules which packets from its tunnels weave must masquerade. No I/O.

A VPN server masquerades its clients towards `eth0`, which on a bridge network also has the other containers. So weave
masquerades the same sources towards the primary network. A VPN client has no such rule, and the source guard drops
what the remote end of its tunnel sends to other containers.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import summarize_address_range
from itertools import pairwise

from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, IPNetwork, int_to_address, ip_network, is_address
from weave.netlink.netfilter.conntrack import NatEntry
from weave.netlink.replies import NetworkDevice
from weave.nft.foreign.evaluator import HookPoint, TracedPacket, find_partial_and_full_drops, may_snat
from weave.nft.foreign.ruleset import FirewallRuleset, Json
from weave.nft.hooks import PRIMARY_IP, priority_of
from weave.nft.table import IP
from weave.runtimes.docker.connectivity.container_firewall import FIRST_INTERFACE

MAX_EVALUATIONS = 200_000
"""The limit for tunnels times source ranges times rules, which is about two seconds of work."""
_TUNNEL_KINDS = ("wireguard", "tun", "ppp", "xfrm")
_TUNNEL_PREFIXES = ("wg", "tun")
"""AmneziaWG and OpenVPN's offload have their own kinds."""
_NFT_SAFE_NAME = re.compile(r"[\w.=+-]+", re.ASCII)
_ANY_IPV6 = ip_network("::/0")

SourcesByTunnel = Mapping[str, Sequence[IPNetwork]]


@dataclass(frozen=True, slots=True)
class VpnEndpoint:
    """A container that has a tunnel."""

    rules: FirewallRuleset
    tunnel_ips: Mapping[str, Sequence[IPAddress]]
    """The container's own IPs on each tunnel, by the tunnel's name."""
    weave_interface: str
    weave_ips: Sequence[IPAddress]
    """The container's IPs in its primary network."""
    local_ips: Collection[IPAddress]


def is_tunnel(link: NetworkDevice) -> bool:
    """Return whether a device is a tunnel. Masquerading for other devices would join the container's networks."""
    is_known = link.kind in _TUNNEL_KINDS or link.name.startswith(_TUNNEL_PREFIXES)
    return is_known and _NFT_SAFE_NAME.fullmatch(link.name) is not None


def find_masqueraded_sources(vpn: VpnEndpoint) -> SourcesByTunnel:
    """Return the sources on each tunnel that the container masquerades towards `eth0`.

    A match that cannot be evaluated, such as a mark, selects no source. Raise `EnvironmentFailure` for too many rules.
    """
    nat_tables = {key[:2] for key, chain in vpn.rules.chains.items() if chain.is_nat and chain.hook == "postrouting"}
    nat_rules = [rule for key, chain in vpn.rules.chains.items() if key[:2] in nat_tables for rule in chain.rules]
    nat_sets = [elements for key, elements in vpn.rules.named_sets.items() if key[:2] in nat_tables]
    prefixes = set(_list_prefixes([nat_rules, nat_sets]))
    if len(vpn.tunnel_ips) * (2 * len(prefixes) + 1) * len(nat_rules) > MAX_EVALUATIONS:
        raise EnvironmentFailure(f"its {len(nat_rules)} NAT rules are too many to evaluate; merge them")
    neighbours = {ip.version: ip for ip in vpn.weave_ips}.values()  # the container's IP stands for its neighbours
    sources_by_tunnel = {}
    for tunnel, own_ips in vpn.tunnel_ips.items():
        sources = [source for ip in neighbours for source in _list_sources(vpn.rules, prefixes, tunnel, ip)]
        is_server = any(ip in source for ip in own_ips for source in sources)
        if is_server and all(source.version == 4 for source in sources):
            sources.append(_ANY_IPV6)  # many servers have no ip6tables rule, and IPv6 forwarding is off by default
        sources_by_tunnel[tunnel] = sources
    return sources_by_tunnel


def has_stale_snat(vpn: VpnEndpoint, sources_by_tunnel: SourcesByTunnel, entry: NatEntry) -> bool:
    """Return whether a forwarded flow has missed weave's masquerading, or keeps it although it no longer applies."""
    client = entry.client_address
    if client in vpn.local_ips:
        return False
    if any(client in source for sources in sources_by_tunnel.values() for source in sources):
        return not (entry.has_nat or entry.has_seen_reply)
    if entry.snat_address not in vpn.weave_ips:
        return False
    packet = TracedPacket("tcp", entry.server_port, client, entry.server_address)
    hooks = [_postrouting(client.version, tunnel, vpn.weave_interface) for tunnel in vpn.tunnel_ips]
    return not any(may_snat(vpn.rules, packet, hook) for hook in hooks)


def _list_sources(
    rules: FirewallRuleset, prefixes: Collection[IPNetwork], tunnel: str, destination: IPAddress
) -> Iterator[IPNetwork]:
    """Evaluate the rules for one source in each range between the bounds of the prefixes that the rules name."""
    version = destination.version
    bounds = {0, 2**destination.max_prefixlen}
    for prefix in prefixes:
        if prefix.version == version:
            bounds |= {int(prefix.network_address), int(prefix.broadcast_address) + 1}
    hook = _postrouting(version, tunnel, FIRST_INTERFACE)
    for start, end in pairwise(sorted(bounds)):
        first, last = int_to_address(version, start), int_to_address(version, end - 1)
        _, outcome = find_partial_and_full_drops(rules, TracedPacket("tcp", 0, last, destination), [hook])
        if outcome is not None and outcome.verdict in ("masquerade", "snat"):
            yield from summarize_address_range(first, last)


def _postrouting(version: int, tunnel: str, interface: str) -> HookPoint:
    priority = priority_of(PRIMARY_IP, "snat_vpn_clients")
    return HookPoint((IP[version], "inet"), "postrouting", tunnel, interface, weave_nat_priority=priority)


def _list_prefixes(value: Json) -> Iterator[IPNetwork]:
    """Yield the IPs and the prefixes anywhere in a value of nft's JSON."""
    match value:
        case {"prefix": {"addr": str() as address, "len": length}} if is_address(address):
            yield ip_network(f"{address}/{length}", strict=False)
        case str() if is_address(value):
            yield ip_network(value)
        case dict():
            yield from _list_prefixes([*value.values()])
        case list() | tuple():
            for element in value:
                yield from _list_prefixes(element)
