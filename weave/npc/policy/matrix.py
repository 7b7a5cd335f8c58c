"""Compute the reachability between all endpoint groups on all port groups at once. No I/O.

The evaluator handles one connection. This module applies the same rules to all connections, in groups of endpoints and
ports that all policies treat alike. For each endpoint group and direction, an integer is the bit set of allowed peer
groups. Tests compare matrix and evaluator. The matrix omits traffic from a node to its local pods, which is always
allowed.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from weave.npc.policy.groups import EndpointGroup, GroupKind, PortGroup, mentions_of
from weave.npc.policy.matching import ConnectionEndpoint, Policies, matches_peer, resolve, rules_of, tier_rules_of
from weave.npc.policy.model import (
    AnyPort,
    ClusterSnapshot,
    ContentPattern,
    Direction,
    HostPeer,
    IcmpType,
    InvalidPart,
    NamedPort,
    NetworkPolicy,
    Peer,
    Pod,
    PodPeer,
    PolicyRule,
    Port,
    PortRange,
    Protocol,
    Requirement,
    Selector,
    Tier,
    TierAction,
    TierRule,
)
from weave.npc.policy.selectors import fulfils

Bits = int
"""A bit set of groups: bit i stands for group i."""


@dataclass(frozen=True)
class Matrix:
    """Computes which endpoints may connect to which, on which ports.

    Endpoints that all policies treat alike form one group, which is evaluated once. Ports are grouped likewise.
    """

    policies: Policies
    groups: Sequence[EndpointGroup]
    ports: Sequence[PortGroup]
    _peers: dict[object, Bits] = field(default_factory=dict, init=False)
    """A cache of the groups that match each peer and selector requirement."""
    _opened: dict[object, Bits] = field(default_factory=dict, init=False)

    @cached_property
    def reachable(self) -> Sequence[Sequence[Bits]]:
        """Return a table in which `[port group][source group]` is the bit set of the reachable destination groups."""
        return [self._reachable(ports) for ports in self.ports]

    def requests_over(
        self, index: int, port: int, direction: Direction
    ) -> tuple[Bits, Sequence[tuple[str, ContentPattern, Bits]]]:
        """Return (filtered peer groups, HTTP rules that filter them) for one TCP port of the pod group `index`.

        The groups are a bit set. Each rule is (policy name, request pattern, peer groups to which the pattern applies).
        Call this only if a NetworkPolicy selects the pod group in this direction.
        """
        pod = self.groups[index].endpoint.pod
        ports = PortGroup(Protocol.TCP, ((port, port),))
        assert pod is not None
        admin = [
            rule
            for policy in self.policies.tier(pod, direction, Tier.ADMIN)
            for rule in tier_rules_of(policy, direction)
        ]
        _, candidates = self._tier(index, ports, direction, admin, self._all)
        filters = []
        for policy in self.policies.selecting_policies(pod, direction):
            for rule in rules_of(policy, direction) or ():
                matched = self._matched(rule, index) & self._matching_ports(rule.ports, index, ports, direction)
                if rule.requests is None:
                    candidates &= ~matched
                else:
                    filters += [(f"{policy.namespace}/{policy.name}", pattern, matched) for pattern in rule.requests]
        return candidates, [(name, pattern, matched & candidates) for name, pattern, matched in filters]

    @cached_property
    def _all(self) -> Bits:
        return (1 << len(self.groups)) - 1

    @cached_property
    def _has_own_node(self) -> bool:
        return mentions_of([self.policies.cluster]).has_own_node

    def _reachable(self, ports: PortGroup) -> Sequence[Bits]:
        admitting: dict[Bits, Bits] = {}
        for index in range(len(self.groups)):
            sources = self._allowed_peers(index, ports, Direction.INGRESS)
            admitting[sources] = admitting.get(sources, 0) | 1 << index
        entered = [0] * len(self.groups)
        for sources, destinations in admitting.items():
            for index in members(sources):
                entered[index] |= destinations
        return [
            self._allowed_peers(index, ports, Direction.EGRESS) & entered[index] for index in range(len(self.groups))
        ]

    def _allowed_peers(self, index: int, ports: PortGroup, direction: Direction) -> Bits:
        """Return the peer groups that an endpoint group's policies allow in one direction."""
        pod = self.groups[index].endpoint.pod
        if pod is None or pod.host_network:
            return self._all
        admin = self.policies.tier(pod, direction, Tier.ADMIN)
        own = self.policies.selecting_policies(pod, direction)
        base = () if own else self.policies.tier(pod, direction, Tier.BASELINE)
        # For ingress, named ports resolve on the pod itself, so pods with different names need separate entries.
        names = frozenset(pod.ports) if direction is Direction.INGRESS else None
        node = pod.node if self._has_own_node else None
        key = (ports, direction, names, node, *(id(rule) for rule in (*admin, *own, *base)))
        if key not in self._opened:
            admin_rules, base_rules = (
                [rule for policy in tier for rule in tier_rules_of(policy, direction)] for tier in (admin, base)
            )
            self._opened[key] = self._evaluate(index, ports, direction, admin_rules, own, base_rules)
        return self._opened[key]

    def _evaluate(
        self,
        index: int,
        ports: PortGroup,
        direction: Direction,
        admin: Iterable[TierRule],
        network_policies: Sequence[NetworkPolicy],
        base: Iterable[TierRule],
    ) -> Bits:
        accepted, remaining = self._tier(index, ports, direction, admin, self._all)
        if network_policies:
            return accepted | remaining & self._opens(index, ports, direction, network_policies)
        also, left = self._tier(index, ports, direction, base, remaining)
        return accepted | also | left

    def _tier(
        self, index: int, ports: PortGroup, direction: Direction, rules: Iterable[TierRule], candidates: Bits
    ) -> tuple[Bits, Bits]:
        """Return the peer groups that a policy tier accepts, and the groups that it passes to the next stage."""
        accepted = 0
        passed = 0
        undecided = candidates
        for rule in rules:
            is_invalid = any(isinstance(part, InvalidPart) for part in (*rule.peers, *(rule.ports or ())))
            if is_invalid and rule.action is TierAction.ACCEPT:
                continue
            matched = undecided
            if not is_invalid:
                matched &= self._matched(rule, index) & self._matching_ports(rule.ports, index, ports, direction)
            undecided &= ~matched
            if rule.action is TierAction.ACCEPT:
                accepted |= matched
            elif rule.action is TierAction.PASS and not is_invalid:
                passed |= matched
        return accepted, passed | undecided

    def _opens(
        self, index: int, ports: PortGroup, direction: Direction, network_policies: Sequence[NetworkPolicy]
    ) -> Bits:
        opened = 0
        for policy in network_policies:
            for rule in rules_of(policy, direction) or ():
                opened |= self._matched(rule, index) & self._matching_ports(rule.ports, index, ports, direction)
        return opened

    def _matched(self, rule: PolicyRule | TierRule, index: int) -> Bits:
        """Return the bit set of the endpoint groups that a rule's peers match, when applied to pod group `index`."""
        pod = self.groups[index].endpoint.pod
        assert pod is not None
        if rule.peers is None:
            return self._all
        matched = 0
        for peer in rule.peers:
            matched |= self._matching(peer, pod)
        return matched

    def _matching(self, peer: Peer, subject: Pod) -> Bits:
        if isinstance(peer, PodPeer):
            spaces = (
                self._in_namespace(subject.namespace)
                if peer.namespaces is None
                else self._selected(peer.namespaces, of_namespaces=True)
            )
            return spaces & self._selected(peer.pods, of_namespaces=False)
        node = subject.node if isinstance(peer, HostPeer) else None
        if (peer, node) not in self._peers:
            self._peers[peer, node] = self._groups_where(
                lambda endpoint: matches_peer(self.policies, peer, endpoint, own_namespace=None, own_node=node)
            )
        return self._peers[peer, node]

    def _selected(self, selector: Selector, *, of_namespaces: bool) -> Bits:
        """Return the pod groups that match a selector, by pod labels or by namespace labels."""
        selected = self._pods
        for requirement in selector.requirements:
            selected &= self._fulfilling(requirement, of_namespaces=of_namespaces)
        return selected

    def _fulfilling(self, requirement: Requirement, *, of_namespaces: bool) -> Bits:
        key = (requirement, of_namespaces)
        if key not in self._peers:
            self._peers[key] = self._groups_where(
                lambda endpoint: (
                    endpoint.pod is not None
                    and fulfils(
                        requirement,
                        self.policies.namespace_labels(endpoint.pod) if of_namespaces else endpoint.pod.labels,
                    )
                )
            )
        return self._peers[key]

    def _in_namespace(self, name: str | None) -> Bits:
        key = ("namespace", name)
        if key not in self._peers:
            self._peers[key] = self._groups_where(
                lambda endpoint: endpoint.pod is not None and endpoint.pod.namespace == name
            )
        return self._peers[key]

    @cached_property
    def _pods(self) -> Bits:
        """Return the bit set of all pod groups except host-network pods, which pod selectors never match."""
        return self._groups_where(lambda endpoint: endpoint.pod is not None and not endpoint.pod.host_network)

    def _groups_where(self, predicate: Callable[[ConnectionEndpoint], bool]) -> Bits:
        return sum(1 << index for index, group in enumerate(self.groups) if predicate(group.endpoint))

    def _matching_ports(
        self, selected: Sequence[Port | InvalidPart] | None, index: int, ports: PortGroup, direction: Direction
    ) -> Bits:
        """Return the bit set of the peer groups for which a rule's ports, `selected`, match the port group `ports`.

        The result is normally all peer groups or none. A named port in an egress rule is the exception, because the
        name may resolve to a different number in each destination pod.
        """
        if selected is None:
            return self._all
        matched = 0
        for port in selected:
            match port:
                case AnyPort(protocol):
                    matched |= self._all if ports.protocol is protocol else 0
                case PortRange(protocol, first, last):
                    matched |= self._all if ports.protocol is protocol and first <= ports.ranges[0][0] <= last else 0
                case IcmpType(number):
                    matched |= self._all if ports == PortGroup(None, ((number, number),)) else 0
                case NamedPort() if direction is Direction.INGRESS:
                    matched |= self._all if 1 << index & self._with_named_port(port, ports) else 0
                case NamedPort():
                    matched |= self._with_named_port(port, ports)
        return matched

    def _with_named_port(self, name: NamedPort, ports: PortGroup) -> Bits:
        """Return the pod groups in which the named port resolves to a port in `ports`."""
        key = (name, ports)
        if key not in self._peers:
            selected = None if ports.protocol is None else (ports.protocol, ports.ranges[0][0])
            self._peers[key] = self._groups_where(
                lambda endpoint: endpoint.pod is not None and selected in list(resolve(name, endpoint.pod))
            )
        return self._peers[key]


def members(bits: Bits) -> Iterable[int]:
    """Yield the group indexes in a bit set."""
    while bits:
        lowest = bits & -bits
        yield lowest.bit_length() - 1
        bits ^= lowest


def reported_destinations(groups: Sequence[EndpointGroup], index: int) -> Bits:
    """Return the bit set of the destination groups that the reachability table shows for the source group `index`.

    The table omits traffic from a pod to itself, from nodes or domain names, and between two groups without pods.
    """
    source = groups[index]
    if source.kind is GroupKind.PODS:
        all_pods = (1 << len(groups)) - 1
        return all_pods if len(source.members) > 1 else all_pods & ~(1 << index)
    if source.kind in (GroupKind.NODES, GroupKind.DOMAINS):
        return 0
    return sum(1 << column for column, group in enumerate(groups) if group.kind is GroupKind.PODS)


def same_endpoints(cluster: ClusterSnapshot, policies: ClusterSnapshot) -> ClusterSnapshot:
    """Return a cluster with the policies of the cluster `policies`, and all other objects of the cluster `cluster`."""
    return replace(cluster, policies=policies.policies, cluster_policies=policies.cluster_policies)
