"""The nftables table that publishes the ports of containers on the host. No I/O.

    table inet weave_published
      map bound_tcp4, any_tcp4   [host IP .] host port : container IP . port (likewise for UDP, SCTP and IPv6)
      set targets_tcp4           container IP . port
      chain published            DNAT packets to a local address, using the maps
      chain select_source        masquerade the host and containers; other clients keep their source IP
      chain mark_hairpin         mark connections from containers, to exempt them from network isolation
      chain guard_loopback       drop packets from the bridge that have a loopback address

Connections to 127.0.0.1 need `route_localnet` on the bridge. That sysctl would also let containers reach the host's
loopback services (CVE-2020-8558), which `guard_loopback` prevents.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence

from weave.cni.netavark import PROTOCOLS, PortMapping
from weave.model.addresses import EVERYWHERE, IPAddress, IPInterface, IPNetwork
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY
from weave.model.protocols import IPPROTO_SCTP, IPPROTO_TCP, IPPROTO_UDP
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.hooks import PUBLISHED
from weave.nft.marks import VIA_PUBLISHED_PORT
from weave.nft.rules.host_snat import host_snat
from weave.nft.table import IP, Chain, NftSet, Table, base_chain, commented_rule

KINDS = tuple((protocol, version) for protocol in PROTOCOLS for version in IP)
"""Each protocol has its own maps, because nft 0.9.8 cannot load a map from three fields to two fields."""
_PROTOCOL_NAMES = {IPPROTO_TCP: "tcp", IPPROTO_UDP: "udp", IPPROTO_SCTP: "sctp"}

DnatTarget = tuple[IPAddress, PortMapping]
"""A container's address, and a port range that is published to that address."""


def published_ports_table(
    published: Sequence[DnatTarget],
    ranges: Sequence[IPNetwork],
    bridge: str,
    bridge_addresses: Collection[IPInterface] = (),
    runtime_bridges: Collection[str] = (),
) -> Table:
    """Return the nftables table that publishes these ports. If a host port is listed twice, the later entry wins.

    The IPv6 clients on `runtime_bridges` are masqueraded: Docker 28 drops the packets to them from other interfaces.
    """
    snat = host_snat(bridge_addresses)
    to_host = ["fib daddr type local jump published"]
    return Table(
        PUBLISHED,
        [nft_set for kind in KINDS for nft_set in _build_sets(published, *kind)],
        [
            Chain(
                "published",
                (
                    commented_rule("ip6 daddr ::1 return", "the kernel cannot route from ::1"),
                    commented_rule("ip6 saddr fe80::/10 return", "the kernel does not forward a link-local source"),
                    *(text for kind in KINDS for text in _dnat_rules(*kind)),
                ),
            ),
            *snat.chains,
            Chain("set_mark", VIA_PUBLISHED_PORT.claim_rules("")),
            Chain(
                "select_source",
                (
                    commented_rule(f"fib saddr type local {snat.statement}", "from the host"),
                    *(
                        commented_rule(f"{IP[range_.version]} saddr {range_} {snat.statement}", "hairpin")
                        for range_ in ranges
                    ),
                    *(f'meta nfproto ipv6 iifname "{name}" {snat.statement}' for name in sorted(runtime_bridges)),
                    *(commented_rule(f"snat {ip} to {ip} saddr", "keep the client IP") for ip in IP.values()),
                ),
            ),
            base_chain(
                PUBLISHED,
                "guard_loopback",
                [f'iifname "{bridge}" ip {field} 127.0.0.0/8 counter drop' for field in ("daddr", "saddr")],
            ),
            base_chain(PUBLISHED, "mark_hairpin", _hairpin_rules(bridge, ranges)),
            base_chain(PUBLISHED, "dnat_prerouting", to_host),
            base_chain(PUBLISHED, "dnat_output", to_host),
            base_chain(
                PUBLISHED,
                "snat_postrouting",
                [
                    f"ct status dnat {IP[version]} daddr . {protocol} dport @targets_{protocol}{version} "
                    "goto select_source"
                    for protocol, version in KINDS
                ],
            ),
        ],
    )


def build_conntrack_filter(
    published: Sequence[DnatTarget], unpublished: Sequence[DnatTarget], host_addresses: Collection[IPAddress]
) -> Callable[[NatEntry], bool]:
    """Return the test for conntrack entries that bypass a published port, or still use one of `unpublished`.

    An answered TCP or SCTP connection stays, because it cannot move to another server.
    """

    def is_stale(entry: NatEntry) -> bool:
        if entry.has_seen_reply and entry.protocol != IPPROTO_UDP:
            return False
        if entry.original_destination not in host_addresses and not (
            entry.original_destination.version == 4 and entry.original_destination.is_loopback
        ):
            return False
        actual = (entry.server_address, entry.server_port)
        if (target := _find_dnat_target(published, entry)) is not None:
            return actual != target
        return any(actual == _find_dnat_target([port], entry) for port in unpublished)

    return is_stale


def find_external_ipv6_port(published: Sequence[DnatTarget], host_addresses: Collection[IPAddress]) -> int | None:
    """Return the lowest host port that is published at a routable IPv6 address of the host; None if there is none."""
    routable = {ip for ip in host_addresses if ip.version == 6 and not (ip.is_loopback or ip.is_link_local)}
    bind_addresses = {None, EVERYWHERE[6].network_address, *routable} if routable else set()
    ports = (
        mapping.host_port
        for address, mapping in published
        if address.version == 6 and mapping.host_ip in bind_addresses
    )
    return min(ports, default=None)


def _find_dnat_target(published: Sequence[DnatTarget], entry: NatEntry) -> tuple[IPAddress, int] | None:
    """Return the address and port to which the table would DNAT a connection to a local address."""
    unbound = None
    for address, mapping in reversed(published):
        offset = entry.original_destination_port - mapping.host_port
        if mapping.protocol != _PROTOCOL_NAMES.get(entry.protocol) or not 0 <= offset < mapping.port_count:
            continue
        if {address.version, (mapping.host_ip or address).version} != {entry.original_destination.version}:
            continue
        target = (address, mapping.container_port + offset)
        if mapping.host_ip == entry.original_destination:
            return target
        if unbound is None and (mapping.host_ip is None or mapping.host_ip.is_unspecified):
            unbound = target
    return unbound


def _hairpin_rules(bridge: str, ranges: Sequence[IPNetwork]) -> Iterator[str]:
    yield f'iifname != "{bridge}" iifname != "{DOCKER_GATEWAY}" accept'
    yield "ct status & dnat == 0 accept"
    for range_ in ranges:
        yield commented_rule(
            f'iifname "{DOCKER_GATEWAY}" ct original {IP[range_.version]} daddr {range_} accept', "to a service IP"
        )
    for protocol, version in KINDS:
        for side in ("d", "s"):
            endpoint = f"{IP[version]} {side}addr . {protocol} {side}port"
            yield f"{endpoint} @targets_{protocol}{version} goto set_mark"


def _dnat_rules(protocol: str, version: int) -> Iterator[str]:
    dnat = f"meta nfproto ipv{version} dnat {IP[version]} addr . port to"
    yield f"{dnat} {IP[version]} daddr . {protocol} dport map @bound_{protocol}{version}"
    yield f"{dnat} {protocol} dport map @any_{protocol}{version}"


def _build_sets(published: Iterable[DnatTarget], protocol: str, version: int) -> Iterator[NftSet]:
    bound: dict[str, str] = {}
    unbound: dict[str, str] = {}
    for address, mapping in published:
        host_ip = mapping.host_ip
        if mapping.protocol != protocol or address.version != version or (host_ip or address).version != version:
            continue
        entries, prefix = (unbound, "") if host_ip is None or host_ip.is_unspecified else (bound, f"{host_ip} . ")
        for offset in range(mapping.port_count):
            entries[f"{prefix}{mapping.host_port + offset}"] = f"{address} . {mapping.container_port + offset}"
    suffix = f"{protocol}{version}"
    endpoint = f"ipv{version}_addr . inet_service"
    for name, key, entries in (("bound", endpoint, bound), ("any", "inet_service", unbound)):
        yield NftSet(f"{name}_{suffix}", f"type {key} : {endpoint};", frozenset(map(" : ".join, entries.items())))
    yield NftSet(f"targets_{suffix}", f"type {endpoint};", frozenset({*bound.values(), *unbound.values()}))
