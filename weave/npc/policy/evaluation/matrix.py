"""Compute the reachability between all endpoint groups on all port groups at once. No I/O.

The evaluator handles one connection. This module applies the same rules to all connections, in groups of endpoints and
ports that all policies treat alike. For each endpoint group and direction, an integer is the bit set of allowed peer
groups. Tests compare matrix and evaluator. The matrix omits traffic from a node to its local pods, which is always
allowed.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, reduce

from weave.model.addresses import IPNetwork
from weave.npc.policy.evaluation.groups import (
    EndpointGroup,
    EndpointGroupKind,
    PortEquivalenceClass,
    collect_references,
)
from weave.npc.policy.evaluation.matching import (
    ConnectionEndpoint,
    OriginPolicies,
    PolicyIndex,
    matches_peer,
    resolve_named_port,
    rules_of,
    tier_rules_of,
)
from weave.npc.policy.evaluation.namespaces import selects_namespace_of
from weave.npc.policy.model import (
    AnyPort,
    CidrPeer,
    ClusterPolicy,
    ClusterSnapshot,
    ContentPattern,
    Direction,
    HostPeer,
    IcmpType,
    InvalidRuleEntry,
    NamedPort,
    NetworkPolicy,
    PatternIntersection,
    Peer,
    Pod,
    PodPeer,
    PolicyRule,
    Port,
    PortRange,
    Protocol,
    Requirement,
    Selector,
    TierAction,
    TierRule,
)
from weave.npc.policy.selectors import matches_requirement

Bits = int
"""A bit set of groups: bit i stands for group i."""
HttpFilters = tuple[Bits, Sequence[tuple[str, ContentPattern, Bits]]]
"""The peer groups without unrestricted access to a port, and the requests that they may send.

Each request pattern has the name of its policy, and the peer groups to which it applies."""


@dataclass(frozen=True)
class ReachabilityMatrix:
    """Computes which endpoints may connect to which, on which ports.

    Endpoints that all policies treat alike form one group, which is evaluated once. Ports are grouped likewise.
    """

    policies: PolicyIndex
    groups: Sequence[EndpointGroup]
    port_classes: Sequence[PortEquivalenceClass]
    _peer_match_cache: dict[object, Bits] = field(default_factory=dict, init=False)
    """A cache of the groups that match each peer and selector requirement."""
    _allowed_peer_groups_cache: dict[object, Bits] = field(default_factory=dict, init=False)

    @cached_property
    def reachable_groups(self) -> Sequence[Sequence[Bits]]:
        """Return a table in which `[port group][source group]` is the bit set of the reachable destination groups."""
        return [self._reachable_groups_on_ports(ports) for ports in self.port_classes]

    def destination_groups_to_show(self, index: int) -> Bits:
        """Return the bit set of the destination groups that the reachability table shows for the source group `index`.

        The table omits traffic from a pod to itself, from nodes or domain names, and between two groups without pods.
        """
        source = self.groups[index]
        if source.kind is EndpointGroupKind.PODS:
            return self._all_groups_mask if len(source.member_names) > 1 else self._all_groups_mask & ~(1 << index)
        if source.kind in (EndpointGroupKind.NODES, EndpointGroupKind.DOMAINS):
            return 0
        return self._groups_of_pods

    @cached_property
    def _groups_of_pods(self) -> Bits:
        return sum(1 << index for index, group in enumerate(self.groups) if group.kind is EndpointGroupKind.PODS)

    def http_rules_on_port(self, index: int, port: int, direction: Direction) -> HttpFilters:
        """Return the HTTP rules for one TCP port of the pod group `index`, which a NetworkPolicy must select."""
        pod = self.groups[index].representative.pod
        ports = PortEquivalenceClass(Protocol.TCP, ((port, port),))
        assert pod is not None
        origins = self.policies.policies_by_origin(pod, direction)
        filters = [self._http_rules_of_origin(index, ports, direction, selecting) for selecting in origins]
        if len(filters) == 1:
            return filters[0]
        denied = self._all_groups_mask & ~self._allowed_peer_groups(index, ports, direction)
        filters.append((denied, ()))
        return reduce(_intersect_http_filters, filters)

    def _http_rules_of_origin(
        self, index: int, ports: PortEquivalenceClass, direction: Direction, selecting: OriginPolicies
    ) -> HttpFilters:
        if not selecting.network_policies:
            return 0, ()  # tiers have no HTTP rules
        _, candidates = self._evaluate_tier(index, ports, direction, selecting.admin_policies, self._all_groups_mask)
        filters = []
        for policy in selecting.network_policies:
            for rule in rules_of(policy, direction) or ():
                matched = self._groups_matching_rule(rule, index, policy.namespace) & self._groups_matching_ports(
                    rule.ports, index, ports, direction
                )
                if rule.allowed_requests is None:
                    candidates &= ~matched
                else:
                    filters += [(policy.display_name, pattern, matched) for pattern in rule.allowed_requests]
        return candidates, [(name, pattern, matched & candidates) for name, pattern, matched in filters]

    @cached_property
    def _all_groups_mask(self) -> Bits:
        return (1 << len(self.groups)) - 1

    @cached_property
    def _has_local_node_peer(self) -> bool:
        return collect_references([self.policies.snapshot]).has_local_node_peer

    def _reachable_groups_on_ports(self, ports: PortEquivalenceClass) -> Sequence[Bits]:
        admitting: dict[Bits, Bits] = {}
        for index in range(len(self.groups)):
            sources = self._allowed_peer_groups(index, ports, Direction.INGRESS)
            admitting[sources] = admitting.get(sources, 0) | 1 << index
        entered = [0] * len(self.groups)
        for sources, destinations in admitting.items():
            for index in bit_indexes(sources):
                entered[index] |= destinations
        rows = (
            self._allowed_peer_groups(index, ports, Direction.EGRESS) & entered[index]
            for index in range(len(self.groups))
        )
        distinct: dict[Bits, Bits] = {}  # thousands of subnets have equal rows, of thousands of bits each
        return [distinct.setdefault(row, row) for row in rows]

    def _allowed_peer_groups(self, index: int, ports: PortEquivalenceClass, direction: Direction) -> Bits:
        """Return the peer groups that an endpoint group's policies allow in one direction."""
        pod = self.groups[index].representative.pod
        if pod is None or pod.host_network:
            return self._all_groups_mask
        # For ingress, named ports resolve on the pod itself, so pods with different names need separate entries.
        names = frozenset(pod.ports) if direction is Direction.INGRESS else None
        node = pod.node if self._has_local_node_peer else None
        allowed = self._all_groups_mask
        for selecting in self.policies.policies_by_origin(pod, direction):
            key = (ports, direction, names, node, *map(id, selecting.all_policies))
            if key not in self._allowed_peer_groups_cache:
                self._allowed_peer_groups_cache[key] = self._evaluate_all_tiers(index, ports, direction, selecting)
            allowed &= self._allowed_peer_groups_cache[key]
        return allowed

    def _evaluate_all_tiers(
        self, index: int, ports: PortEquivalenceClass, direction: Direction, selecting: OriginPolicies
    ) -> Bits:
        admin, own, baseline = selecting.admin_policies, selecting.network_policies, selecting.baseline_policies
        accepted, remaining = self._evaluate_tier(index, ports, direction, admin, self._all_groups_mask)
        if own:
            return accepted | remaining & self._allowed_by_network_policies(index, ports, direction, own)
        also, left = self._evaluate_tier(index, ports, direction, baseline, remaining)
        return accepted | also | left

    def _evaluate_tier(
        self,
        index: int,
        ports: PortEquivalenceClass,
        direction: Direction,
        tier: Iterable[ClusterPolicy],
        candidates: Bits,
    ) -> tuple[Bits, Bits]:
        """Return the peer groups that a policy tier accepts, and the groups that it passes to the next stage."""
        accepted = 0
        passed = 0
        undecided = candidates
        for rule in (rule for policy in tier for rule in tier_rules_of(policy, direction)):
            is_invalid = any(isinstance(part, InvalidRuleEntry) for part in (*rule.peers, *(rule.ports or ())))
            if is_invalid and rule.action is TierAction.ACCEPT:
                continue
            matched = undecided
            if not is_invalid:
                matched &= self._groups_matching_rule(rule, index, None) & self._groups_matching_ports(
                    rule.ports, index, ports, direction
                )
            undecided &= ~matched
            if rule.action is TierAction.ACCEPT:
                accepted |= matched
            elif rule.action is TierAction.PASS and not is_invalid:
                passed |= matched
        return accepted, passed | undecided

    def _allowed_by_network_policies(
        self, index: int, ports: PortEquivalenceClass, direction: Direction, network_policies: Sequence[NetworkPolicy]
    ) -> Bits:
        opened = 0
        for policy in network_policies:
            for rule in rules_of(policy, direction) or ():
                opened |= self._groups_matching_rule(rule, index, policy.namespace) & self._groups_matching_ports(
                    rule.ports, index, ports, direction
                )
        return opened

    def _groups_matching_rule(self, rule: PolicyRule | TierRule, index: int, namespace: str | None) -> Bits:
        """Return the endpoint groups that a rule of a policy in `namespace` matches, for the pod group `index`."""
        pod = self.groups[index].representative.pod
        assert pod is not None
        if rule.peers is None:
            return self._all_groups_mask
        matched = 0
        for peer in rule.peers:
            matched |= self._groups_matching_peer(peer, pod, namespace)
        return matched

    def _groups_matching_peer(self, peer: Peer, subject: Pod, namespace: str | None) -> Bits:
        if isinstance(peer, PodPeer):
            spaces = (
                self._groups_in_namespace(namespace)
                if peer.namespace_selector is None
                else self._groups_in_selected_namespaces(peer.namespace_selector)
            )
            return spaces & self._groups_matching_selector(peer.pod_selector)
        if isinstance(peer, CidrPeer):
            return self._groups_matching_cidr(peer)
        node = subject.node if isinstance(peer, HostPeer) else None
        if (peer, node) not in self._peer_match_cache:
            self._peer_match_cache[peer, node] = self._groups_where(
                lambda endpoint: matches_peer(self.policies, peer, endpoint, own_namespace=None, own_node=node)
            )
        return self._peer_match_cache[peer, node]

    def _groups_matching_cidr(self, peer: CidrPeer) -> Bits:
        """Return what `matches_peer` would, in a time that depends only on the number of groups in the block."""
        matched = self._groups_in_block(peer.cidr)
        for inner in peer.excepts:
            matched &= ~self._groups_in_block(inner)
        if peer.cidr.prefixlen == 0 and not peer.excepts:
            matched |= self._domain_groups
        for index, client in self._unknown_clients:
            matched |= matches_peer(self.policies, peer, client, own_namespace=None) << index
        return matched

    def _groups_in_block(self, block: IPNetwork) -> Bits:
        if block not in self._peer_match_cache:
            ordered, first = self._groups_by_address, int(block.network_address)
            start = bisect_left(ordered, (block.version, first))
            end = bisect_left(ordered, (block.version, first + block.num_addresses))
            self._peer_match_cache[block] = sum(1 << index for _, _, index in ordered[start:end])
        return self._peer_match_cache[block]

    @cached_property
    def _groups_by_address(self) -> Sequence[tuple[int, int, int]]:
        """Return the IP version, the address and the index of each group that has an address, in that order."""
        return sorted(
            (endpoint.address.version, int(endpoint.address), index)
            for index, endpoint in enumerate(group.representative for group in self.groups)
            if endpoint.address is not None and not endpoint.is_unknown_client
        )

    @cached_property
    def _unknown_clients(self) -> Sequence[tuple[int, ConnectionEndpoint]]:
        endpoints = enumerate(group.representative for group in self.groups)
        return [(index, endpoint) for index, endpoint in endpoints if endpoint.is_unknown_client]

    @cached_property
    def _domain_groups(self) -> Bits:
        return self._groups_where(lambda endpoint: bool(endpoint.domain_name))

    def _groups_matching_selector(self, selector: Selector) -> Bits:
        """Return the pod groups that match a pod selector."""
        selected = self._pod_groups_mask
        for requirement in selector.requirements:
            selected &= self._groups_matching_requirement(requirement)
        return selected

    def _groups_matching_requirement(self, requirement: Requirement) -> Bits:
        if requirement not in self._peer_match_cache:
            self._peer_match_cache[requirement] = self._groups_where(
                lambda endpoint: endpoint.pod is not None and matches_requirement(requirement, endpoint.pod.labels)
            )
        return self._peer_match_cache[requirement]

    def _groups_in_selected_namespaces(self, selector: Selector) -> Bits:
        if selector not in self._peer_match_cache:
            namespaces = self.policies.snapshot.namespaces
            self._peer_match_cache[selector] = self._groups_where(
                lambda endpoint: endpoint.pod is not None and selects_namespace_of(selector, endpoint.pod, namespaces)
            )
        return self._peer_match_cache[selector]

    def _groups_in_namespace(self, name: str | None) -> Bits:
        key = ("namespace", name)
        if key not in self._peer_match_cache:
            self._peer_match_cache[key] = self._groups_where(
                lambda endpoint: endpoint.pod is not None and name in endpoint.pod.namespaces
            )
        return self._peer_match_cache[key]

    @cached_property
    def _pod_groups_mask(self) -> Bits:
        """Return the bit set of all pod groups except host-network pods, which pod selectors never match."""
        return self._groups_where(lambda endpoint: endpoint.pod is not None and not endpoint.pod.host_network)

    def _groups_where(self, predicate: Callable[[ConnectionEndpoint], bool]) -> Bits:
        return sum(1 << index for index, group in enumerate(self.groups) if predicate(group.representative))

    def _groups_matching_ports(
        self,
        selected: Sequence[Port | InvalidRuleEntry] | None,
        index: int,
        ports: PortEquivalenceClass,
        direction: Direction,
    ) -> Bits:
        """Return the bit set of the peer groups for which a rule's ports, `selected`, match the port group `ports`.

        The result is normally all peer groups or none. A named port in an egress rule is the exception, because the
        name may resolve to a different number in each destination pod.
        """
        if selected is None:
            return self._all_groups_mask
        matched = 0
        for port in selected:
            match port:
                case AnyPort(protocol):
                    matched |= self._all_groups_mask if ports.protocol is protocol else 0
                case PortRange(protocol, first, last):
                    matched |= (
                        self._all_groups_mask
                        if ports.protocol is protocol and first <= ports.ranges[0][0] <= last
                        else 0
                    )
                case IcmpType(number):
                    matched |= self._all_groups_mask if ports == PortEquivalenceClass(None, ((number, number),)) else 0
                case NamedPort() if direction is Direction.INGRESS:
                    matched |= self._all_groups_mask if 1 << index & self._groups_with_named_port(port, ports) else 0
                case NamedPort():
                    matched |= self._groups_with_named_port(port, ports)
        return matched

    def _groups_with_named_port(self, name: NamedPort, ports: PortEquivalenceClass) -> Bits:
        """Return the pod groups in which the named port resolves to a port in `ports`."""
        key = (name, ports)
        if key not in self._peer_match_cache:
            selected = None if ports.protocol is None else (ports.protocol, ports.ranges[0][0])
            self._peer_match_cache[key] = self._groups_where(
                lambda endpoint: endpoint.pod is not None and selected in list(resolve_named_port(name, endpoint.pod))
            )
        return self._peer_match_cache[key]


def _intersect_http_filters(first: HttpFilters, second: HttpFilters) -> HttpFilters:
    """Return the HTTP rules that allow a request only if the rules of both origins allow it.

    An intersection that no request can match is kept. The kernel admits its peers, so the proxy must filter them.
    """
    (first_groups, first_rules), (second_groups, second_rules) = first, second
    rules = [(name, pattern, groups & ~second_groups) for name, pattern, groups in first_rules]
    rules += [(name, pattern, groups & ~first_groups) for name, pattern, groups in second_rules]
    for name, pattern, groups in first_rules:
        identical = 0
        for _, other, other_groups in second_rules:
            identical |= groups & other_groups if other == pattern else 0
        rules.append((name, pattern, identical))
        rules += [
            (name, PatternIntersection(pattern, other), groups & other_groups & ~identical)
            for _, other, other_groups in second_rules
        ]
    return first_groups | second_groups, [rule for rule in rules if rule[2]]


def bit_indexes(bits: Bits) -> Iterable[int]:
    """Yield the group indexes in a bit set."""
    while bits:
        lowest = bits & -bits
        yield lowest.bit_length() - 1
        bits ^= lowest


def replace_policies(cluster: ClusterSnapshot, policies: ClusterSnapshot) -> ClusterSnapshot:
    """Return a cluster with the policies of the cluster `policies`, and all other objects of the cluster `cluster`."""
    return replace(cluster, policies=policies.policies, cluster_policies=policies.cluster_policies)
