"""The two nftables tables that isolate each network with a dedicated subnet from all other networks. No I/O.

`bridge weave_walls` filters bridged frames, including those from and to other hosts. It drops unicast that enters or
leaves an isolated subnet, except that of published ports and VIPs. Multicast reaches only the containers of the
sender's subnet. Sibling subnets count as one subnet.

`inet weave_walls` filters packets that the host routes to the bridge. It drops packets to an isolated subnet, and
packets from a Docker bridge. On a host that forwards for Podman's containers or for VIPs, it also drops packets from
the LAN to any container. Exempt are replies, published addresses (DNAT), and subnets opened by `weave expose`.

The host itself can reach its containers, as with Docker's own networks. The tables stay while no router runs.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from weave.controllers.networks.firewall.restrictions import Restrictions, icc_rules, restriction_chains
from weave.model.addresses import IPNetwork, is_subnet_of
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.model.networks import Siblings, outermost_subnets
from weave.net.naming import HOST_PREFIX
from weave.nft.hooks import BRIDGED_ISOLATION, HTTP_PROXY_GROUP, ROUTED_ISOLATION
from weave.nft.marks import FROM_EXTERNAL, VIA_EGRESS_IP, VIA_PUBLISHED_PORT
from weave.nft.table import IP, Chain, Table, anonymous_set, base_chain, commented_rule

DOCKER_BRIDGES = ("docker0", DOCKER_GATEWAY)
"""The bridges that indicate that Docker runs on a host."""
_MULTICAST = {4: "{ 224.0.0.0/4, 255.255.255.255 }", 6: "{ ff00::/8 }"}
_NEIGHBOURS = "icmpv6 type { 130, 131, 132, 133, 134, 135, 136, 137, 143 } accept"
"""The rule that accepts NDP and MLD. ICMPv6 types are numeric, because a container image may lack the names."""

Ports = Mapping[IPNetwork, Collection[str]]
"""The bridge ports of this host's containers in each isolated subnet."""


@dataclass(frozen=True, slots=True)
class HostIsolationConfig:
    """The settings of a host that determine which routed packets may reach weave's bridge."""

    bridge: str
    bridge_mac: str
    """The MAC of the bridge."""
    exposed_subnets: frozenset[IPNetwork] = frozenset()
    lan_facing_bridges: frozenset[str] | None = None
    """The bridges that connect the host to a LAN; None if the host has no Docker."""
    ranges_blocked_from_lan: tuple[IPNetwork, ...] = ()
    """The container ranges that other interfaces can reach only through published ports and exposed subnets."""
    container_ranges: tuple[IPNetwork, ...] = ()
    """The ranges of the containers of all clusters."""
    unforwarded_interfaces: frozenset[str] = frozenset()
    """The interfaces between which the host did not forward IPv4 before weave enabled forwarding for VIPs."""
    restrictions: Restrictions = field(default_factory=Restrictions)


def isolation_tables(
    subnets: Iterable[IPNetwork], ports: Ports, host: HostIsolationConfig, siblings: Siblings | None = None
) -> list[Table]:
    """Return the nftables tables that isolate these subnets and Docker's bridges; empty if nothing needs isolation."""
    isolated = outermost_subnets(subnets)
    restricting = restriction_chains(host.restrictions, host.bridge, host.bridge_mac)
    routed = Table(
        ROUTED_ISOLATION,
        [],
        [base_chain(ROUTED_ISOLATION, "forward", _routed_isolation_rules(isolated, host)), *restricting],
    )
    if not isolated and not host.restrictions.isolated_macs:
        is_needed = host.lan_facing_bridges is not None or host.ranges_blocked_from_lan or host.unforwarded_interfaces
        return [routed] if is_needed or restricting else []
    networks = {subnet: (subnet, *(siblings or {}).get(subnet, ())) for subnet in isolated}
    ports_of = {
        subnet: sorted(
            {
                port
                for inner, names in ports.items()
                if inner in networks[subnet] or is_subnet_of(inner, subnet)
                for port in names
            }
        )
        for subnet in isolated
    }
    chains = [
        Chain(_subnet_to_chain_name(subnet), tuple(_subnet_egress_rules(subnet, networks[subnet], ports_of[subnet])))
        for subnet in isolated
    ]
    return [
        Table(
            BRIDGED_ISOLATION,
            [],
            [
                *chains,
                base_chain(BRIDGED_ISOLATION, "forward", _bridge_isolation_rules(ports_of, host.container_ranges)),
                *_icc_chains(host),
            ],
        ),
        routed,
    ]


def _icc_chains(host: HostIsolationConfig) -> list[Chain]:
    if not host.restrictions.isolated_macs:
        return []
    exempt = [f"{VIA_PUBLISHED_PORT.match()} accept", _NEIGHBOURS]
    return [base_chain(BRIDGED_ISOLATION, "drop_icc", [*exempt, *icc_rules(host.restrictions, host.container_ranges)])]


def _bridge_isolation_rules(ports_of: Ports, container_ranges: Collection[IPNetwork]) -> Iterator[str]:
    """Yield the network isolation rules for frames that the bridge forwards."""
    yield commented_rule(f"{VIA_PUBLISHED_PORT.match()} accept", "through a published port")
    for mark in (FROM_EXTERNAL, VIA_EGRESS_IP):
        yield commented_rule(f"{mark.match()} accept", "through a VIP of another host")
    for version, family in IP.items():
        of_family = [subnet for subnet in ports_of if subnet.version == version]
        if not of_family:
            continue
        local = sorted({port for subnet in of_family for port in ports_of[subnet]})
        yield from _http_proxy_rules(family, anonymous_set(container_ranges, version))
        # Not a verdict map: nft 0.9.8 crashes when it lists an anonymous verdict map with subnets.
        yield from (f"{family} saddr {subnet} goto {_subnet_to_chain_name(subnet)}" for subnet in of_family)
        yield (
            f"{family} daddr {{ {', '.join(map(str, of_family))} }} counter drop "
            'comment "to an isolated network, from elsewhere"'
        )
        if local and version == 6:
            yield from _link_local_rules(of_family, ports_of, local)
        if local:
            yield (
                f"{family} daddr {_MULTICAST[version]} oifname {_format_ifname_set(local)} drop "
                'comment "multicast of another network"'
            )


def _http_proxy_rules(family: str, internal: str) -> Iterator[str]:
    """Yield the rules that let the HTTP proxy, a bridge port, stand in for external clients and servers."""
    for side in ("iif", "oif") if internal else ():
        for end in ("saddr", "daddr"):
            yield commented_rule(
                f"meta {side}group {HTTP_PROXY_GROUP} {family} {end} != {internal} accept", "HTTP proxy, external"
            )


def _subnet_egress_rules(subnet: IPNetwork, destinations: Iterable[IPNetwork], ports: Collection[str]) -> Iterator[str]:
    family = IP[subnet.version]
    multicast = _MULTICAST[subnet.version]
    yield from (f"{family} daddr {destination} accept" for destination in destinations)
    yield f'{family} daddr {multicast} oifname != "{HOST_PREFIX}*" accept comment "multicast to other hosts"'
    if ports:
        yield f"{family} daddr {multicast} oifname {_format_ifname_set(ports)} accept"
    yield f'counter drop comment "from the network {subnet} to another network"'


def _link_local_rules(isolated: Collection[IPNetwork], ports_of: Ports, local: Collection[str]) -> Iterator[str]:
    """Yield the rules that isolate link-local IPv6 traffic by bridge port: its addresses identify no network."""
    yield f"ip6 saddr fe80::/10 {_NEIGHBOURS}"
    for subnet in isolated:
        if ports_of[subnet]:
            ports = _format_ifname_set(ports_of[subnet])
            yield f"ip6 saddr fe80::/10 iifname {ports} oifname {ports} accept"
    for direction in ("iifname", "oifname"):
        yield commented_rule(
            f"ip6 saddr fe80::/10 {direction} {_format_ifname_set(local)} drop",
            "between networks, by link-local addresses",
        )


def _routed_isolation_rules(isolated: Collection[IPNetwork], host: HostIsolationConfig) -> Iterator[str]:
    """Yield the isolation rules for routed packets. With br_netfilter, bridged packets traverse these rules too."""
    if host.unforwarded_interfaces:
        interfaces = _format_ifname_set(sorted(host.unforwarded_interfaces))
        yield commented_rule(
            f"meta nfproto ipv4 iifname {interfaces} oifname {interfaces} ct status & dnat == 0 counter drop",
            "weave has enabled forwarding only for its VIPs",
        )
    yield f'oifname != "{host.bridge}" accept'
    yield commented_rule(f'iifname "{host.bridge}" ether daddr != {host.bridge_mac} accept', "bridged, not routed")
    yield "ct state established,related accept"
    yield commented_rule(
        f'iifname "{DOCKER_GATEWAY}" {VIA_PUBLISHED_PORT.mismatch()} counter drop',
        "from a Docker container that is not in this network",
    )
    closed = [
        subnet for subnet in isolated if not any(is_subnet_of(exposed, subnet) for exposed in host.exposed_subnets)
    ]
    for destination in _daddr_matches(closed):
        yield commented_rule(f"ct original {destination} counter drop", "to an isolated network or its service IPs")
    yield from _lan_block_rules(host, "ct original ")
    yield commented_rule("ct status dnat accept", "to an external IP or a published port")
    for destination in _daddr_matches(closed):
        yield commented_rule(f"{destination} counter drop", "to an isolated network, untracked")
    for version, family in IP.items():
        if sources := anonymous_set(closed, version):
            yield commented_rule(
                f'iifname "{host.bridge}" {family} saddr {sources} counter drop', "from an isolated network"
            )
    yield from _lan_block_rules(host, "")
    if host.lan_facing_bridges is not None:
        for destination in _daddr_matches(outermost_subnets(host.exposed_subnets)):
            yield commented_rule(f"{destination} accept", "to an exposed subnet")
        others = _format_ifname_set(sorted({host.bridge, *host.lan_facing_bridges}))
        yield commented_rule(
            f'meta iifkind "bridge" iifname != {others} counter drop', "from a bridge of other containers"
        )


def _lan_block_rules(host: HostIsolationConfig, direction: str) -> Iterator[str]:
    """Yield the rules that drop packets from other interfaces to the closed ranges, except to exposed subnets."""
    for range_ in host.ranges_blocked_from_lan:
        daddr = f"{direction}{IP[range_.version]} daddr"
        exposed = [subnet for subnet in outermost_subnets(host.exposed_subnets) if subnet.version == range_.version]
        matches = " ".join([f"{daddr} {range_}", *(f"{daddr} != {subnet}" for subnet in exposed)])
        yield commented_rule(f'iifname != "{host.bridge}" {matches} counter drop', "to an unpublished port")


def _daddr_matches(subnets: Collection[IPNetwork]) -> Iterator[str]:
    """Yield an nftables `daddr` match for these subnets, one for each IP version."""
    for version, family in IP.items():
        if of_family := [str(subnet) for subnet in subnets if subnet.version == version]:
            yield f"{family} daddr {{ {', '.join(of_family)} }}"


def _subnet_to_chain_name(subnet: IPNetwork) -> str:
    return f"from_{subnet}".replace("/", "_").replace(":", "-").replace(".", "-")


def _format_ifname_set(ports: Collection[str]) -> str:
    return "{ " + ", ".join(f'"{port}"' for port in ports) + " }"
