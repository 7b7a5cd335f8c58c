"""The reference implementation of policy semantics. The compiler and the matrix are tested against it.

A connection is allowed if its source may send it (egress) and its destination may receive it (ingress). Each direction
runs the evaluators in order, and the first that does not return `NEXT` decides:

    exempt ──► tier Admin ──► NetworkPolicy ──► tier Baseline ──► accepted

The stages after `exempt` run once for each origin whose policies select the pod, and every origin must accept.

`exempt` accepts the traffic to which policies never apply: traffic of non-pods and host-network pods, from a pod to
itself, and from a node to its local pods. A connection is evaluated after DNAT, so a service address has already been
translated to a pod's address.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import Enum

from weave.npc.policy.domain_backends import enumerate_rules
from weave.npc.policy.evaluation.matching import (
    ConnectionEndpoint,
    OriginPolicies,
    PodConnection,
    PolicyIndex,
    matches_peer,
    matches_ports,
    rules_of,
    tier_rules_of,
)
from weave.npc.policy.model import (
    ClusterPolicy,
    Direction,
    InvalidRuleEntry,
    Pod,
    PolicyOrigin,
    PolicyRule,
    TierAction,
    TierRule,
    select_isolating_policies,
)
from weave.npc.policy.requests import matches_l7_pattern


class StageVerdict(Enum):
    """The verdict of one evaluation stage."""

    ACCEPT = "accept"
    DENY = "deny"
    NEXT = "next"


class EvaluationStage(Enum):
    """The stages of policy evaluation, in order. The values appear in the CLI output."""

    EXEMPT = "exempt"
    ADMIN = "tier Admin"
    POLICY = "NetworkPolicy"
    BASELINE = "tier Baseline"
    DEFAULT = "default"


@dataclass(frozen=True, slots=True)
class StageResult:
    """The verdict of one evaluation stage, with its reason."""

    stage: EvaluationStage
    verdict: StageVerdict
    policy_names: tuple[str, ...] = ()
    """The deciding policy; for a default deny, all NetworkPolicies that isolate the pod."""
    rule_index: int | None = None
    """The index of the rule that decided or passed."""
    rule_name: str = ""
    reason: str = ""
    """The reason why the connection is exempt."""
    origin: PolicyOrigin = PolicyOrigin.HOST


@dataclass(frozen=True, slots=True)
class DirectionDecision:
    """The verdict for ingress or egress. The last of `stage_results` decided the verdict."""

    direction: Direction
    stage_results: tuple[StageResult, ...]

    @property
    def is_allowed(self) -> bool:
        """Return whether this direction allows the connection."""
        return self.stage_results[-1].verdict is StageVerdict.ACCEPT


@dataclass(frozen=True, slots=True)
class PolicyVerdict:
    """The decisions for both directions."""

    egress: DirectionDecision
    ingress: DirectionDecision

    @property
    def is_allowed(self) -> bool:
        """Return whether the connection is allowed."""
        return self.egress.is_allowed and self.ingress.is_allowed


_UNDECIDED = {
    (stage, origin): StageResult(stage, StageVerdict.NEXT, origin=origin)
    for stage in EvaluationStage
    for origin in PolicyOrigin
}
"""A preallocated `NEXT` result for each stage, because `NEXT` is the most frequent result."""
_NO_POLICIES = (OriginPolicies(PolicyOrigin.HOST),)


# The verdict


def evaluate(policies: PolicyIndex, connection: PodConnection) -> PolicyVerdict:
    """Evaluate a connection in both directions."""
    return PolicyVerdict(
        evaluate_direction(policies, connection, Direction.EGRESS),
        evaluate_direction(policies, connection, Direction.INGRESS),
    )


def evaluate_direction(policies: PolicyIndex, connection: PodConnection, direction: Direction) -> DirectionDecision:
    """Evaluate a connection against the policies of one direction."""
    results = [_evaluate_exemptions(policies, connection, direction)]
    subject, _ = _subject_and_peer(connection, direction)
    if subject.pod is None or results[0].verdict is StageVerdict.ACCEPT:
        return DirectionDecision(direction, tuple(results))
    for selecting in policies.policies_by_origin(subject.pod, direction) or _NO_POLICIES:
        for result in _evaluate_stages(policies, selecting, connection, direction):
            results.append(result)
            if result.verdict is not StageVerdict.NEXT:
                break
        if results[-1].verdict is StageVerdict.DENY:
            break
    return DirectionDecision(direction, tuple(results))


def _evaluate_stages(
    policies: PolicyIndex, selecting: OriginPolicies, connection: PodConnection, direction: Direction
) -> Iterator[StageResult]:
    """Yield the result of each stage for the policies of one origin."""
    origin = selecting.origin
    undecided = _UNDECIDED[EvaluationStage.ADMIN, origin]
    yield _evaluate_tier(policies, selecting.admin_policies, connection, direction, undecided)
    yield _evaluate_network_policies(policies, selecting, connection, direction)
    undecided = _UNDECIDED[EvaluationStage.BASELINE, origin]
    yield _evaluate_tier(policies, selecting.baseline_policies, connection, direction, undecided)
    yield StageResult(EvaluationStage.DEFAULT, StageVerdict.ACCEPT, origin=origin)


def _evaluate_exemptions(policies: PolicyIndex, connection: PodConnection, direction: Direction) -> StageResult:
    subject, peer = _subject_and_peer(connection, direction)
    reason = ""
    if subject.pod is None:
        reason = "this endpoint is not a pod, so no policy applies to it"
    elif subject.pod.host_network:
        reason = "policies do not apply to hostNetwork pods"
    elif peer.pod is not None and _is_same_pod(subject.pod, peer.pod):
        reason = "traffic from a pod to itself is always allowed"
    elif direction is Direction.INGRESS and _is_node_of(policies, peer, subject.pod):
        reason = "traffic from a node to its local pods is always allowed"
    return (
        StageResult(EvaluationStage.EXEMPT, StageVerdict.ACCEPT, reason=reason)
        if reason
        else _UNDECIDED[EvaluationStage.EXEMPT, PolicyOrigin.HOST]
    )


def _evaluate_tier(
    policies: PolicyIndex,
    tier: Sequence[ClusterPolicy],
    connection: PodConnection,
    direction: Direction,
    undecided: StageResult,
) -> StageResult:
    """Apply the first matching rule of a policy tier, or return `undecided`. A Pass rule skips the rest of the tier."""
    subject, peer = _subject_and_peer(connection, direction)
    assert subject.pod is not None
    for policy in tier:
        for index, rule in enumerate_rules(tier_rules_of(policy, direction)):
            action = _matching_rule_action(policies, rule, subject.pod, peer, connection)
            if action is not None:
                return StageResult(
                    undecided.stage, _VERDICTS[action], (policy.name,), index, rule.name, origin=policy.origin
                )
    return undecided


_VERDICTS = {
    TierAction.ACCEPT: StageVerdict.ACCEPT,
    TierAction.DENY: StageVerdict.DENY,
    TierAction.PASS: StageVerdict.NEXT,
}


def _matching_rule_action(
    policies: PolicyIndex, rule: TierRule, subject: Pod, peer: ConnectionEndpoint, connection: PodConnection
) -> TierAction | None:
    """Return a rule's action for a connection; None if the rule does not match."""
    if any(isinstance(part, InvalidRuleEntry) for part in (*rule.peers, *(rule.ports or ()))):
        return None if rule.action is TierAction.ACCEPT else TierAction.DENY
    is_peer = _matches_any_peer(policies, rule, None, subject, peer)
    return rule.action if is_peer and matches_ports(rule.ports, connection) else None


def _matches_any_peer(
    policies: PolicyIndex, rule: PolicyRule | TierRule, namespace: str | None, subject: Pod, peer: ConnectionEndpoint
) -> bool:
    """Return whether a rule matches a peer. `namespace` is that of the rule's policy."""
    is_deny = isinstance(rule, TierRule) and rule.action is TierAction.DENY
    return rule.peers is None or any(
        matches_peer(policies, rule_peer, peer, own_namespace=namespace, own_node=subject.node, is_deny=is_deny)
        for rule_peer in rule.peers
    )


def _evaluate_network_policies(
    policies: PolicyIndex, selecting: OriginPolicies, connection: PodConnection, direction: Direction
) -> StageResult:
    """Evaluate NetworkPolicies: if any policy selects the pod, allow only the traffic that a rule matches."""
    subject, peer = _subject_and_peer(connection, direction)
    assert subject.pod is not None
    for policy in selecting.network_policies:
        for index, rule in enumerate_rules(rules_of(policy, direction) or ()):
            is_peer = _matches_any_peer(policies, rule, policy.namespace, subject.pod, peer)
            if is_peer and _allows_port_and_request(rule, connection):
                return StageResult(
                    EvaluationStage.POLICY, StageVerdict.ACCEPT, (policy.display_name,), index, origin=policy.origin
                )
    names = tuple(policy.display_name for policy in select_isolating_policies(selecting.network_policies))
    verdict = StageVerdict.DENY if names else StageVerdict.NEXT
    return StageResult(EvaluationStage.POLICY, verdict, names, origin=selecting.origin)


def _allows_port_and_request(rule: PolicyRule, connection: PodConnection) -> bool:
    return matches_ports(rule.ports, connection) and (
        rule.allowed_requests is None
        or connection.request is None
        or any(matches_l7_pattern(pattern, connection.request) for pattern in rule.allowed_requests)
    )


# Subject and peer


def _subject_and_peer(connection: PodConnection, direction: Direction) -> tuple[ConnectionEndpoint, ConnectionEndpoint]:
    """Return the endpoint whose policies are evaluated in this direction, and the other endpoint."""
    if direction is Direction.INGRESS:
        return connection.destination, connection.source
    return connection.source, connection.destination


def _is_same_pod(first: Pod, second: Pod) -> bool:
    return (first.namespace, first.name) == (second.namespace, second.name)


def _is_node_of(policies: PolicyIndex, endpoint: ConnectionEndpoint, pod: Pod) -> bool:
    """Return whether an endpoint is the node of a pod."""
    node = policies.snapshot.nodes.get(pod.node or "")
    return (
        node is not None
        and not endpoint.is_unknown_client
        and endpoint.address in node.all_addresses
        and (endpoint.pod is None or endpoint.pod.host_network)
    )
