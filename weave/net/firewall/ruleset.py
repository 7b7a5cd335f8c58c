"""The nftables tables that filter VXLAN from unknown hosts and masquerade the subnets of `weave expose`. No I/O.

    table inet weave        set vteps4, vteps6: underlay addresses of the peers that send plain VXLAN
      chain guard           (input) VXLAN from the bridge: drop · from a VTEP: accept · from any other address: drop
      chain pin_output      (output) VXLAN to an address in pinned4, pinned6, unless that address and the interface
                            are in proved4, proved6: drop. `guard` does the same for input from vpn4, vpn6
      chain untracked       (prerouting) VXLAN from neither the bridge nor a VTEP: notrack, so no NAT
      chain forward         VXLAN from the bridge to another device: drop
                            VXLAN from vpn4, vpn6 that leaves the VPN, except to a VTEP: drop
                            packets that the host routes from one container subnet to another: drop,
                            except within one network, or through an external IP or a published port
      chain redirects       (output) ICMP redirects to containers: drop
      further chains        see `weave.nft.rules.mark_boundary`

    table inet weave_nat    set local4, local6: local containers that see the addresses of external clients
                            map hairpin4, hairpin6: each local pod's connections to itself
      chain keep_source     from a container to a container on another host or in another cluster: no SNAT.
                            On Kubernetes also to a local pod, except for hairpin connections
      chain snat_inbound    to local4, local6: no SNAT · from external hosts to a subnet: SNAT to the host's IP in it
      chain source_nat      from a subnet to external hosts: masquerade
      chain mark_snat       masqueraded to a container: set the TTL that identifies an unknown client

The second table exists only while a subnet is masqueraded, because a NAT chain enables conntrack for the whole host.
With br_netfilter, every packet of a container also passes `untracked` and `forward`, so the first rules of these
chains handle the most frequent packets.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from weave.model.addresses import IPAddress, IPInterface, IPNetwork, ip_network
from weave.model.networks import Siblings
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.hooks import GUARD, NAT
from weave.nft.marks import VIA_PUBLISHED_PORT
from weave.nft.rules.host_snat import host_snat
from weave.nft.rules.mark_boundary import ip_boundary_chains
from weave.nft.rules.snat_marker import mark_forwarded_rule, marker_chain
from weave.nft.table import (
    IP,
    MASQUERADE,
    Chain,
    NftSet,
    Table,
    address_sets,
    anonymous_set,
    base_chain,
    commented_rule,
)

VTEPS = "vteps"
PINNED = "pinned"
PROVED = "proved"
VPN = "vpn"
LOCAL = "local"
HAIRPIN = "hairpin"
MASQUERADE_COMMENT = "masquerade"
"""The first word in the comment of a masquerading rule. The next router process reads the subnet from the comment."""
SIBLINGS_COMMENT = "siblings"
"""The first word in the comment of a rule for two subnets of one network, which the next router process reads too."""
SOURCE_CHAIN = "source_nat"
"""Not `masquerade`: that is a keyword of nft, so the chain could not be named on its command line."""


def vxlan_filter_table(
    vteps: Iterable[IPAddress],
    subnets: Iterable[IPNetwork] | None = None,
    *,
    bridge: str,
    mac: str,
    port: int,
    proved_interfaces: Mapping[IPAddress, frozenset[str]] | None = None,
    lan_interfaces: Collection[str] = (),
    siblings: Siblings | None = None,
) -> Table:
    """Return the table that drops VXLAN from all addresses except `vteps`.

    `subnets` are the subnets of the bridge's IPs. The table also stops the host from routing from one of these subnets
    to another, unless `subnets` is None. `mac` is the MAC of the bridge. The VXLAN of an address in
    `proved_interfaces` passes only on those interfaces. A peer on one of the `lan_interfaces` may send to any
    interface, because Linux answers ARP on every NIC, and routing may be asymmetric.

    Peers trust unencrypted VXLAN based on its source IP, so this host must never SNAT forwarded VXLAN to its own IP.
    The table therefore drops VXLAN from weave's containers, and exempts VXLAN from other unknown sources from NAT.
    WireGuard, ESP, the sleeve and the mesh authenticate by key, so their ports need no such rules.
    """
    not_vxlan = commented_rule(f"th dport != {port} accept", "not VXLAN")  # faster than also comparing the protocol
    isolated = None if subnets is None else _sort_subnets(subnets)
    vxlan = f"th dport {port} meta l4proto 17"
    pin_output = base_chain(
        GUARD, "pin_output", [not_vxlan, *_unproved_interface_rules(vxlan, PINNED, "daddr", "check_output")]
    )
    return Table(
        GUARD,
        [*address_sets(VTEPS, vteps), *(_proof_sets(proved_interfaces, lan_interfaces) if proved_interfaces else ())],
        [
            base_chain(
                GUARD,
                "guard",
                [
                    not_vxlan,
                    *(_unproved_interface_rules(vxlan, VPN, "saddr", "check_input") if proved_interfaces else ()),
                    *(
                        commented_rule(
                            f'{ip} saddr @{VTEPS}{version} iifname != "{bridge}" accept',
                            f"VXLAN from IPv{version} peers",
                        )
                        for version, ip in IP.items()
                    ),
                    commented_rule(f'{vxlan} iifname "{bridge}" counter drop', "VXLAN from containers"),
                    commented_rule(f"{vxlan} counter drop", "VXLAN from unknown hosts"),
                ],
            ),
            base_chain(
                GUARD,
                "untracked",
                [
                    not_vxlan,
                    *(
                        commented_rule(f"{ip} saddr @{VTEPS}{version} accept", f"VXLAN from IPv{version} peers")
                        for version, ip in IP.items()
                    ),
                    commented_rule(f'{vxlan} iifname != "{bridge}" notrack', "no SNAT for VXLAN from unknown hosts"),
                ],
            ),
            base_chain(
                GUARD,
                "forward",
                [
                    commented_rule(
                        f'{vxlan} iifname "{bridge}" oifname != "{bridge}" counter drop',
                        "VXLAN from containers to other hosts",
                    ),
                    *(_misrouted_vxlan_rules(vxlan) if proved_interfaces else ()),
                    *_sibling_exemptions(siblings or {}),
                    *(() if isolated is None else _subnet_isolation_rules(isolated, bridge, mac)),
                ],
            ),
            *([_drop_redirects_chain(bridge)] if isolated else ()),
            *([pin_output, *_proof_chains()] if proved_interfaces else ()),
            *ip_boundary_chains(bridge, port),
        ],
    )


def _proof_sets(
    proved_interfaces: Mapping[IPAddress, frozenset[str]], lan_interfaces: Collection[str]
) -> Iterator[NftSet]:
    """Yield the sets of the proved peers, and the verdict maps with the interfaces of each peer."""
    yield from address_sets(VPN, (ip for ip, names in proved_interfaces.items() if names.isdisjoint(lan_interfaces)))
    yield from address_sets(PINNED, proved_interfaces)
    for version in IP:
        pairs = (
            f'{ip} . "{name}" : return'
            for ip, names in proved_interfaces.items()
            if ip.version == version
            for name in names
        )
        yield NftSet(f"{PROVED}{version}", f"type ipv{version}_addr . ifname : verdict;", frozenset(pairs))


def _proof_chains() -> Iterator[Chain]:
    """Match interfaces by name, because a VPN recreates its interface with a new index."""
    keys = {"check_input": "saddr . iifname", "check_output": "daddr . oifname", "check_forward": "saddr . oifname"}
    for name, key in keys.items():
        lookups = (f"{ip} {key} vmap @{PROVED}{version}" for version, ip in IP.items())
        yield Chain(name, (*lookups, commented_rule("counter drop", "VXLAN on an unproved interface")))


def _unproved_interface_rules(vxlan: str, peers: str, side: str, chain: str) -> Iterator[str]:
    for version, ip in IP.items():
        yield commented_rule(
            f"{ip} {side} @{peers}{version} {vxlan} jump {chain}", f"check the interface of IPv{version} peers"
        )


def _misrouted_vxlan_rules(vxlan: str) -> Iterator[str]:
    """A host that has lost its VPN address would forward the VXLAN for that address to its default gateway."""
    for version, ip in IP.items():
        yield commented_rule(
            f"{vxlan} {ip} saddr @{VPN}{version} {ip} daddr != @{VTEPS}{version} jump check_forward",
            f"forwarded VXLAN of IPv{version} peers in a VPN",
        )


def _drop_redirects_chain(bridge: str) -> Chain:
    """Return the chain that drops the host's ICMP redirects to containers.

    The kernel sends a redirect before the forward chain drops the packet. The redirect would give the container an
    on-link route to the other subnet. IPv6 has no sysctl that turns off sending redirects.
    """
    return base_chain(
        GUARD,
        "redirects",
        [
            commented_rule(f'oifname "{bridge}" icmp type 5 drop', "ICMP redirects"),
            commented_rule(f'oifname "{bridge}" icmpv6 type 137 drop', "ICMPv6 redirects"),
        ],
    )


def _subnet_isolation_rules(ordered: Sequence[IPNetwork], bridge: str, mac: str) -> Iterator[str]:
    """Yield the rules that stop the host from routing packets between containers in different subnets.

    With br_netfilter, bridged frames traverse the forward chain too. The rules identify routed packets by their
    destination MAC, which is the bridge's MAC. The rules also check the IP addresses, because br_netfilter bridges a
    DNATed packet instead of routing it.
    """
    for subnet in ordered:
        ip = IP[subnet.version]
        yield commented_rule(f"{ip} saddr {subnet} {ip} daddr {subnet} accept", f"within {subnet}")
    yield commented_rule(f"{VIA_PUBLISHED_PORT.match()} accept", "through a published port")
    yield commented_rule(f'iifname "{bridge}" oifname "{bridge}" ether daddr {mac} drop', "between subnets")
    for version, ip in IP.items():
        if sum(subnet.version == version for subnet in ordered) > 1:
            listed = anonymous_set(ordered, version)
            yield commented_rule(
                f'iifname "{bridge}" oifname "{bridge}" {ip} saddr {listed} {ip} daddr {listed} drop',
                f"bridged between IPv{version} subnets",
            )


def nat_table(
    subnets: Iterable[IPNetwork],
    *,
    bridge: str,
    local: frozenset[IPAddress] | None = None,
    pods: frozenset[IPAddress] | None = None,
    joined: Sequence[tuple[IPNetwork, IPNetwork]] = (),
    bridge_addresses: Collection[IPInterface] = (),
    siblings: Siblings | None = None,
    can_rewrite_headers: bool = True,
) -> Table | None:
    """Return the nftables table that masquerades these container subnets; None if `subnets` is empty.

    Traffic between a subnet and external hosts is masqueraded in both directions, so that containers need no route to
    those hosts. If `local` (the IPs of local containers) is not None, two kinds of packets keep their source IP:

    * Packets from external clients to local containers, whose replies pass this host anyway.
    * Packets from a container to a container on another host, because network policy checks the source. These packets
      are SNATed to their own source IP. That prevents masquerading by other programs, such as kube-proxy for sources
      outside its `--cluster-cidr`.

    On Kubernetes, `pods` has the IPs of the local pods. All packets between two pods then keep their source IP, with or
    without `local`. kube-proxy must still masquerade a pod's connection to itself. Other hosts may lack br_netfilter,
    without which a DNATed connection between two local containers needs masquerading too.

    Each item of `joined` is a pair: the range of all clusters (`--network-range`), and the range of the local cluster.
    Containers of other clusters are not external hosts, and always keep their source. With `local` or `pods`, packets
    to other clusters are SNATed to their own source IP too.

    Containers in a subnet of the `bridge_addresses` that covers a masqueraded subnet are not external hosts either.
    Their bridged packets, which br_netfilter shows to the chain without an input interface, keep their source.
    """
    ordered = _sort_subnets(subnets)
    if not ordered:
        return None
    snat = host_snat(bridge_addresses)
    inbound = [
        *_joined_cluster_exemptions(bridge, joined),
        *_sibling_exemptions(siblings or {}),
        *_covering_subnet_exemptions(bridge, ordered, _sort_subnets({address.network for address in bridge_addresses})),
        *_inbound_snat_rules(bridge, ordered, snat.statement),
    ]
    outbound = base_chain(NAT, SOURCE_CHAIN, [*_masquerade_rules(bridge, ordered)])
    marking = []
    if can_rewrite_headers or pods is None:  # policy on Kubernetes ignores the marker
        marker = marker_chain(can_rewrite_headers=can_rewrite_headers)
        marking = [marker, base_chain(NAT, "mark_snat", [mark_forwarded_rule(bridge)])]
    sets: list[NftSet] = []
    chains = [*snat.chains]
    if local is not None:
        sets += address_sets(LOCAL, local)
        inbound = [*_local_exemptions(bridge), *inbound]
    if pods is not None:
        sets += _hairpin_maps(pods)
    if local is not None or pods is not None:
        identity_snat = _identity_snat_rules(bridge, ordered, joined, has_pods=pods is not None)
        chains.append(base_chain(NAT, "keep_source", [*identity_snat]))
    return Table(NAT, sets, [*chains, base_chain(NAT, "snat_inbound", inbound), outbound, *marking])


def _local_exemptions(bridge: str) -> Iterator[str]:
    for version, ip in IP.items():
        yield commented_rule(
            f'oifname "{bridge}" {ip} daddr @{LOCAL}{version} accept', "keep sources for local containers"
        )


def _hairpin_maps(pods: Collection[IPAddress]) -> Iterator[NftSet]:
    """nftables cannot compare a packet's source with its destination. For the verdict maps, see `_proof_sets`."""
    for version in IP:
        pairs = frozenset(f"{ip} . {ip} : accept" for ip in pods if ip.version == version)
        yield NftSet(f"{HAIRPIN}{version}", f"type ipv{version}_addr . ipv{version}_addr : verdict;", pairs)


def _sibling_exemptions(siblings: Siblings) -> Iterator[str]:
    for subnet, others in siblings.items():
        ip = IP[subnet.version]
        for other in others:
            yield commented_rule(
                f"{ip} saddr {subnet} {ip} daddr {other} accept", f"{SIBLINGS_COMMENT} {subnet} {other}"
            )


def _joined_cluster_exemptions(bridge: str, joined: Sequence[tuple[IPNetwork, IPNetwork]]) -> Iterator[str]:
    for whole, own in joined:
        ip = IP[own.version]
        yield commented_rule(
            f'oifname "{bridge}" {ip} saddr {whole} {ip} saddr != {own} accept',
            f"keep sources of other clusters in {whole}",
        )


def _covering_subnet_exemptions(
    bridge: str, subnets: Sequence[IPNetwork], bridge_subnets: Sequence[IPNetwork]
) -> Iterator[str]:
    for subnet in reversed(subnets):
        ip = IP[subnet.version]
        for covering in bridge_subnets:
            if covering.prefixlen < subnet.prefixlen and subnet.network_address in covering:
                yield commented_rule(
                    f'oifname "{bridge}" iifname != "{bridge}" {ip} saddr {covering} {ip} daddr {subnet} accept',
                    f"keep sources within {covering}",
                )


def _inbound_snat_rules(bridge: str, subnets: Sequence[IPNetwork], snat_to_host: str) -> Iterator[str]:
    for subnet in subnets:
        ip = IP[subnet.version]
        yield commented_rule(
            f'oifname "{bridge}" {ip} daddr {subnet} {ip} saddr != {subnet} {snat_to_host}',
            f"{MASQUERADE_COMMENT} {subnet} in",
        )


def _masquerade_rules(bridge: str, subnets: Sequence[IPNetwork]) -> Iterator[str]:
    for subnet in subnets:
        ip = IP[subnet.version]
        yield commented_rule(
            f'oifname != "{bridge}" {ip} saddr {subnet} {ip} daddr != {subnet} {MASQUERADE}',
            f"{MASQUERADE_COMMENT} {subnet} out",
        )


def _identity_snat_rules(
    bridge: str, subnets: Sequence[IPNetwork], joined: Sequence[tuple[IPNetwork, IPNetwork]], *, has_pods: bool
) -> Iterator[str]:
    for version, ip in IP.items() if has_pods else ():
        yield commented_rule(f"{ip} saddr . {ip} daddr vmap @{HAIRPIN}{version}", f"from a pod to itself, IPv{version}")
    for subnet in subnets:
        ip = IP[subnet.version]
        within = f'oifname "{bridge}" {ip} saddr {subnet} {ip} daddr {subnet}'
        if has_pods:
            yield commented_rule(f"{within} snat {ip} to {ip} saddr", f"keep sources between pods {subnet}")
        else:
            yield commented_rule(
                f"{within} {ip} daddr != @{LOCAL}{subnet.version} snat {ip} to {ip} saddr",
                f"keep sources between hosts {subnet}",
            )
        for whole, own in joined:
            if own.version == subnet.version:
                yield commented_rule(
                    f'oifname "{bridge}" {ip} saddr {subnet} {ip} daddr {whole} {ip} daddr != {own} '
                    f"snat {ip} to {ip} saddr",
                    f"keep sources to other clusters {subnet}",
                )


def is_flow_missing_snat(subnets: Iterable[IPNetwork], entry: NatEntry) -> bool:
    """Return whether a flow enters or leaves a masqueraded subnet without SNAT, and has never been answered."""
    if entry.has_seen_reply or entry.snat_address != entry.client_address:
        return False
    return any((entry.client_address in subnet) != (entry.server_address in subnet) for subnet in subnets)


def is_stale_masquerade(subnets: Iterable[IPNetwork], former: Iterable[IPNetwork], entry: NatEntry) -> bool:
    """Return whether a flow lacks the SNAT of `subnets`, or still has the SNAT of the `former` subnets.

    An established TCP connection keeps its SNAT.
    """
    if entry.snat_address == entry.client_address:
        return is_flow_missing_snat(subnets, entry)
    crosses_former = any((entry.client_address in subnet) != (entry.server_address in subnet) for subnet in former)
    return crosses_former and not entry.is_tcp_with_reply


def parse_sibling_subnets(comments: Iterable[str]) -> Siblings:
    """Return the sibling subnets of a table, from the comments of its rules."""
    siblings: dict[IPNetwork, tuple[IPNetwork, ...]] = {}
    for first, *rest in (comment.split(" ") for comment in comments):
        if first == SIBLINGS_COMMENT:
            with suppress(ValueError):  # the rule of another program
                subnet, other = map(ip_network, rest)
                siblings[subnet] = (*siblings.get(subnet, ()), other)
    return siblings


def parse_masqueraded_subnets(comments: Iterable[str]) -> frozenset[IPNetwork]:
    """Return the subnets that a table masquerades, from the comments of its rules."""
    subnets = set()
    for first, *rest in (comment.split(" ") for comment in comments):
        if first == MASQUERADE_COMMENT and rest:
            with suppress(ValueError):  # the rule of another program
                subnets.add(ip_network(rest[0]))
    return frozenset(subnets)


def _sort_subnets(subnets: Iterable[IPNetwork]) -> list[IPNetwork]:
    return sorted(subnets, key=lambda net: (net.version, net))
