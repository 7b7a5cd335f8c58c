"""Compile one policy, or one tier of cluster policies, to a chain. No I/O.

A NetworkPolicy's chain accepts a packet or returns without a verdict. In a tier, the first matching rule decides:
it accepts, denies, or skips the rest of the tier. Invalid parts fail closed. A NetworkPolicy ignores an invalid peer or
port. An invalid Accept rule matches nothing, and an invalid Deny or Pass rule denies everything.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from weave.defaults import MAX_PORT
from weave.model.addresses import EVERYWHERE
from weave.npc.policy.evaluation.unknown_clients import matches_unknown_client
from weave.npc.policy.joined import may_select_other_clusters, to_local_cluster_peers
from weave.npc.policy.model import (
    ICMP_TYPES,
    AnyPort,
    CidrPeer,
    ClusterIdentity,
    ClusterPolicy,
    Direction,
    DomainPeer,
    ExternalPeer,
    HostPeer,
    IcmpType,
    InvalidRuleEntry,
    MultiClusterPeer,
    NamedPort,
    NetworkPolicy,
    NodePeer,
    Peer,
    PodPeer,
    Port,
    PortRange,
    Protocol,
    Selector,
    ServicePeer,
    TierAction,
)
from weave.npc.policy.selectors import EVERYTHING
from weave.npc.ruleset.blocks import cidr_block_to_ranges, format_nft_range
from weave.npc.ruleset.membership import (
    DomainAddressesSpec,
    NamedPortAddressesSpec,
    NodeAddressesSpec,
    PodAddressesSpec,
    SetContents,
)
from weave.npc.ruleset.model import (
    ADDRESS,
    ADDRESS_PORT,
    Accept,
    AddressInSetMatch,
    ConnectionSide,
    CountAndDrop,
    DenialReason,
    Goto,
    HairpinMatch,
    HttpProxyMarkMatch,
    IcmpTypeMatch,
    LogAction,
    Match,
    NamedPortMatch,
    NftRule,
    NotInSet,
    NotMasqueradedMatch,
    PolicyChain,
    PolicySet,
    PortRangeMatch,
    PortSetMatch,
    Return,
    RuleAction,
    SetType,
    peer_side,
    short_hash,
)

MATCH_ALL: tuple[Match, ...] = ()
ALL_PODS = PodAddressesSpec(None, EVERYTHING, EVERYTHING)
ALL_NODES = NodeAddressesSpec(EVERYTHING)
LOCAL_NODE = NodeAddressesSpec(EVERYTHING, is_local=True)
NODE_OBJECTS = NodeAddressesSpec(EVERYTHING, has_mesh_addresses=False)


class ChainScope(NamedTuple):
    """The connections that a chain evaluates."""

    direction: Direction
    family: int
    is_for_unknown_clients: bool = False


@dataclass(frozen=True, slots=True)
class CompiledChain:
    """A compiled nftables chain, with the sets and the other chains that it refers to."""

    name: str
    chain: PolicyChain
    dynamic_sets: dict[str, tuple[SetType, int, SetContents]] = field(default_factory=dict)
    """The sets whose elements depend on the cluster, with their type and family."""
    constant_sets: dict[str, PolicySet] = field(default_factory=dict)
    """The sets whose elements never change."""
    deny_chains: dict[str, tuple[PolicyChain, DenialReason]] = field(default_factory=dict)
    """The target chains that deny packets, by their tags."""


def compile_policy(policy: NetworkPolicy, scope: ChainScope, identity: ClusterIdentity) -> CompiledChain:
    """Return the chain that accepts the packets that a policy allows."""
    writer = _ChainWriter(scope, identity)
    direction = scope.direction
    for rule in (policy.egress if direction is Direction.EGRESS else policy.ingress) or ():
        is_proxied = rule.allowed_requests is not None and direction is Direction.EGRESS
        for more in writer.nft_matches_for_proxied_egress(rule.peers) if is_proxied else [MATCH_ALL]:
            writer.write_rules(
                rule.peers, rule.ports, policy.namespace, Accept(), f"{policy.namespace}/{policy.name}", more
            )
    return writer.build_chain("np")


def compile_tier(policies: Sequence[ClusterPolicy], scope: ChainScope, identity: ClusterIdentity) -> CompiledChain:
    """Compile the cluster policies of one tier to a chain. `policies` must be in evaluation order."""
    writer = _ChainWriter(scope, identity)
    for policy in policies:
        for rule in policy.egress if scope.direction is Direction.EGRESS else policy.ingress:
            policy_names = f"{policy.tier.value} {policy.name}" + (f" rule {rule.name}" if rule.name else "")
            action: TierAction = rule.action
            peers: Sequence[Peer] | None = rule.peers
            ports = rule.ports
            if any(isinstance(part, InvalidRuleEntry) for part in (*rule.peers, *(rule.ports or ()))):
                if action is TierAction.ACCEPT:
                    continue
                action = TierAction.DENY
                peers = None
                ports = None
            writer.write_rules(peers, ports, None, writer.build_verdict(action, policy_names), policy_names)
    return writer.build_chain("tier")


def deny_chain_name(tag: str) -> str:
    """Return the name of the nftables chain that logs packets with this tag and drops them."""
    return f"refuse-{tag}"


def build_deny_rules(
    direction: Direction, family: int, policy_names: str
) -> tuple[str, tuple[NftRule, ...], DenialReason]:
    """Return the log tag, the nftables rules and the `DenialReason` for denying packets."""
    tag = short_hash((direction.value, family, policy_names))
    rules = (
        NftRule((HairpinMatch(),), Accept(), "a pod always reaches itself"),
        NftRule((), LogAction(tag)),
        NftRule((), CountAndDrop(direction)),
    )
    return tag, rules, DenialReason(direction, policy_names)


class _ChainWriter:
    """Writes the rules of one chain."""

    def __init__(self, scope: ChainScope, identity: ClusterIdentity) -> None:
        self._cluster_identity = identity
        self._direction, self._family, self._is_for_unknown_clients = scope
        self._rules: list[NftRule] = []
        self._dynamic_sets: dict[str, tuple[SetType, int, SetContents]] = {}
        self._constant_sets: dict[str, PolicySet] = {}
        self._deny_chains: dict[str, tuple[PolicyChain, DenialReason]] = {}

    def build_chain(self, prefix: str) -> CompiledChain:
        chain = PolicyChain(self._family, tuple(dict.fromkeys(self._rules)))
        name = f"{prefix}-{short_hash((self._direction.value, chain))}"
        return CompiledChain(name, chain, self._dynamic_sets, self._constant_sets, self._deny_chains)

    def build_verdict(self, action: TierAction, policy_names: str) -> RuleAction:
        if action is TierAction.ACCEPT:
            return Accept()
        if action is TierAction.PASS:
            return Return()
        tag, rules, reason = build_deny_rules(self._direction, self._family, policy_names)
        self._deny_chains[tag] = (PolicyChain(self._family, rules), reason)
        return Goto(deny_chain_name(tag))

    def nft_matches_for_proxied_egress(self, peers: Sequence[Peer] | None) -> Iterator[tuple[Match, ...]]:
        """Yield the nftables matches for the egress connections that are redirected to the HTTP proxy."""
        yield (HttpProxyMarkMatch(),)
        if peers is None or not all(isinstance(peer, ExternalPeer) for peer in peers):
            pods = self._declare_dynamic_set("pods", ADDRESS[self._family], ALL_PODS)
            yield AddressInSetMatch(ConnectionSide.DESTINATION, pods), NotMasqueradedMatch(pods)

    def write_rules(
        self,
        peers: Sequence[Peer] | None,
        ports: Sequence[Port | InvalidRuleEntry] | None,
        namespace: str | None,
        verdict: RuleAction,
        comment: str,
        extra_matches: tuple[Match, ...] = (),
    ) -> None:
        ends = self._nft_matches_for_peers(peers, namespace, is_deny=isinstance(verdict, Goto))
        targets = [MATCH_ALL] if ports is None else list(self._nft_matches_for_ports(ports))
        self._rules += [NftRule(end + target + extra_matches, verdict, comment) for end in ends for target in targets]

    def _nft_matches_for_peers(
        self, peers: Sequence[Peer] | None, namespace: str | None, *, is_deny: bool
    ) -> list[tuple[Match, ...]]:
        if peers is None or CidrPeer(EVERYWHERE[self._family]) in peers:
            return [MATCH_ALL]
        if self._is_for_unknown_clients:
            is_matched = any(matches_unknown_client(peer, self._family, is_deny=is_deny) for peer in peers)
            return [MATCH_ALL] if is_matched else []
        return [match for peer in peers for match in self._nft_matches_for_peer(peer, namespace)]

    def _nft_matches_for_peer(self, peer: Peer, namespace: str | None) -> Iterator[tuple[Match, ...]]:
        """Yield the nftables matches for a rule's peer; nothing if no address of the chain's IP family can match."""
        if isinstance(peer, ExternalPeer):
            nodes = NODE_OBJECTS if peer.matches_router_reported_ips else ALL_NODES
            inside = [
                NotInSet(peer_side(self._direction), self._declare_dynamic_set(prefix, ADDRESS[self._family], contents))
                for prefix, contents in (("pods", ALL_PODS), ("nodes", nodes))
            ]
            if not peer.matches_other_clusters:
                inside += [NotInSet(peer_side(self._direction), name) for name in self._other_cluster_set_names()]
            yield from ((*matches, *inside) for matches in self._nft_matches_for_peer(peer.cidr_or_domain, None))
            return
        if isinstance(peer, MultiClusterPeer):
            yield from self._nft_matches_for_multi_cluster_peer(peer)
            return
        if isinstance(peer, HostPeer):
            side = peer_side(self._direction)
            local = self._declare_dynamic_set("nodes", ADDRESS[self._family], LOCAL_NODE)
            yield (
                (AddressInSetMatch(side, local),)
                if peer.is_local
                else (
                    AddressInSetMatch(side, self._declare_dynamic_set("nodes", ADDRESS[self._family], ALL_NODES)),
                    NotInSet(side, local),
                )
            )
            return
        if isinstance(peer, CidrPeer):
            yield from ((AddressInSetMatch(peer_side(self._direction), name),) for name in self._cidr_set_names(peer))
            return
        if isinstance(peer, PodPeer):
            home = namespace if peer.namespace_selector is None else None
            name = self._declare_dynamic_set(
                "pods", ADDRESS[self._family], PodAddressesSpec(home, peer.namespace_selector, peer.pod_selector)
            )
        elif isinstance(peer, NodePeer):
            name = self._declare_dynamic_set("nodes", ADDRESS[self._family], NodeAddressesSpec(peer.node_selector))
        elif isinstance(peer, ServicePeer):
            name = self._declare_dynamic_set("backends", ADDRESS[self._family], peer)
        elif isinstance(peer, DomainPeer):
            name = self._declare_dynamic_set("names", ADDRESS[self._family], DomainAddressesSpec(peer.names))
        else:
            return
        yield (AddressInSetMatch(peer_side(self._direction), name),)

    def _nft_matches_for_multi_cluster_peer(self, peer: MultiClusterPeer) -> Iterator[tuple[Match, ...]]:
        """Yield the nftables matches for the selected pods of the local cluster, and then of other clusters."""
        for local in to_local_cluster_peers(peer, self._cluster_identity):
            yield from self._nft_matches_for_peer(local, None)
        side = peer_side(self._direction)
        for ranges in (
            self._other_cluster_set_names() if may_select_other_clusters(peer, self._cluster_identity) else ()
        ):
            listed = self._declare_dynamic_set("joined", ADDRESS[self._family], peer)
            yield (
                AddressInSetMatch(side, ranges),
                (NotInSet if peer.is_in_deny_rule else AddressInSetMatch)(side, listed),
            )

    def _cidr_set_names(self, peer: CidrPeer) -> Iterator[str]:
        """Yield the name of a CIDR block's set; nothing if the block has no address of the chain's IP family."""
        if peer.cidr.version == self._family and (ranges := cidr_block_to_ranges(peer)):
            name = f"block{self._family}-{short_hash(ranges)}"
            self._constant_sets[name] = PolicySet(ADDRESS[self._family], frozenset(ranges), is_interval=True)
            yield name

    def _other_cluster_set_names(self) -> list[str]:
        """Return the names of the nftables sets that contain the IP ranges of other clusters; possibly none."""
        return [name for block in self._cluster_identity.other_cluster_ranges for name in self._cidr_set_names(block)]

    def _nft_matches_for_ports(self, ports: Sequence[Port | InvalidRuleEntry]) -> Iterator[tuple[Match, ...]]:
        for protocol in Protocol:
            ranges = [
                (0, MAX_PORT) if isinstance(port, AnyPort) else (port.first, port.last)
                for port in ports
                if isinstance(port, AnyPort | PortRange) and port.protocol is protocol
            ]
            if any(isinstance(port, AnyPort) and port.protocol is protocol for port in ports):
                yield (PortRangeMatch(protocol, None),)
            elif ranges:
                yield (self._nft_match_for_port_ranges(protocol, _merge_port_ranges(ranges)),)
        first, last = ICMP_TYPES[self._family]
        yield from (
            (IcmpTypeMatch(port.number),)
            for port in ports
            if isinstance(port, IcmpType) and first <= port.number <= last
        )
        for port in ports:
            if not isinstance(port, NamedPort):
                continue
            for protocol in Protocol if port.protocol is None else (port.protocol,):
                name = self._declare_dynamic_set(
                    "ports", ADDRESS_PORT[self._family], NamedPortAddressesSpec(protocol, port.name)
                )
                yield (NamedPortMatch(protocol, name),)

    def _nft_match_for_port_ranges(self, protocol: Protocol, ranges: tuple[tuple[int, int], ...]) -> Match:
        if len(ranges) == 1:
            return PortRangeMatch(protocol, ranges[0])
        texts = [format_nft_range(str(first), str(last)) for first, last in ranges]
        name = f"port-{short_hash(texts)}"
        self._constant_sets[name] = PolicySet(SetType.PORT, frozenset(texts), is_interval=True)
        return PortSetMatch(protocol, name)

    def _declare_dynamic_set(self, prefix: str, kind: SetType, spec: SetContents) -> str:
        name = f"{prefix}{self._family}-{short_hash(_canonical_set_contents(spec))}"
        self._dynamic_sets[name] = (kind, self._family, spec)
        return name


def _merge_port_ranges(ranges: Sequence[tuple[int, int]]) -> tuple[tuple[int, int], ...]:
    """Merge overlapping port ranges, and return the ranges sorted."""
    merged: list[tuple[int, int]] = []
    for first, last in sorted(ranges):
        if merged and first <= merged[-1][1] + 1:
            merged[-1] = (merged[-1][0], max(last, merged[-1][1]))
        else:
            merged.append((first, last))
    return tuple(merged)


def _canonical_set_contents(spec: SetContents) -> object:
    """Return a representation of a set's contents that does not depend on hash order."""
    if isinstance(spec, NamedPortAddressesSpec):
        return (spec.protocol.value, spec.name)
    if isinstance(spec, NodeAddressesSpec):
        return _sorted_requirements(spec.nodes), spec.is_local, spec.has_mesh_addresses
    if isinstance(spec, ServicePeer):
        return spec.namespace, spec.name, _sorted_requirements(spec.service_selector)
    if isinstance(spec, MultiClusterPeer):
        return (
            _sorted_requirements(spec.cluster_selector),
            _sorted_requirements(spec.pod_peer.namespace_selector or EVERYTHING),
            _sorted_requirements(spec.pod_peer.pod_selector),
            spec.is_in_deny_rule,
        )
    if isinstance(spec, DomainAddressesSpec):
        return spec.names
    return (
        spec.namespace,
        None if spec.namespaces is None else _sorted_requirements(spec.namespaces),
        _sorted_requirements(spec.pods),
    )


def _sorted_requirements(selector: Selector) -> list[tuple[str, str, list[str]]]:
    return sorted((term.key, term.operator.value, sorted(term.values)) for term in selector.requirements)
