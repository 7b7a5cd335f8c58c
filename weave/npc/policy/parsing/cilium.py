"""Parse CiliumNetworkPolicy and CiliumClusterwideNetworkPolicy (cilium.io/v2). No I/O.

A Cilium policy can allow connections, deny connections, and isolate the pods that it selects. Each effect is translated
to a policy type that the evaluator supports, so one object can become several policies:

    scope         effect                  becomes
    namespaced    allows and isolates     NetworkPolicy
    any           allows, no isolation    Accept, last in tier Admin
    cluster-wide  allows                  Accept, last in tier Admin
    cluster-wide  isolates                Deny, first in tier Baseline
    any           denies                  Deny, first in tier Admin

A policy with an unknown field fails closed: it isolates the pods that it selects, and allows nothing.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace

from weave.npc.policy.model import (
    ClusterPolicy,
    ClusterSnapshot,
    MultiClusterPeer,
    NetworkPolicy,
    Operator,
    Peer,
    PodPeer,
    PolicyOrigin,
    PolicyRule,
    Requirement,
    Selector,
    Tier,
    TierAction,
    TierRule,
    TranslatedCiliumPolicy,
)
from weave.npc.policy.parsing.cilium_peers import (
    ALL_PEERS,
    NAMESPACE_NAME,
    ReservedSelectorError,
    parse_endpoint_selector,
    parse_endpoint_selector_leniently,
)
from weave.npc.policy.parsing.cilium_rules import (
    DIRECTIONS,
    parse_deny_rules,
    parse_requires_as_deny_rules,
    parse_rules,
)
from weave.npc.policy.parsing.fields import Fields, ManifestError, check_nested_value_limit, expect_object, quote
from weave.npc.policy.selectors import EVERYTHING, format_selector, make_selector, matches_requirement

CILIUM_KIND = "CiliumNetworkPolicy"
CLUSTERWIDE_KIND = "CiliumClusterwideNetworkPolicy"
FIRST = -1
LAST = 1001
"""The priorities that sort before and after every ClusterNetworkPolicy."""
_PREFIX = "cilium:"
_DENIES = ":deny"
_ISOLATES = ":default-deny"
_TEXTS = ("description", "labels", "log")
_SPEC_FIELDS = frozenset(
    {"endpointSelector", "enableDefaultDeny", *DIRECTIONS, *_TEXTS, *(f"{direction}Deny" for direction in DIRECTIONS)}
)
_NO_RULES: Mapping[str, tuple[PolicyRule, ...]] = dict.fromkeys(DIRECTIONS, ())
_BOTH_DIRECTIONS: Mapping[str, bool] = dict.fromkeys(DIRECTIONS, True)
_NO_DIRECTION: Mapping[str, bool] = dict.fromkeys(DIRECTIONS, False)
_ISOLATING = (TierRule("", TierAction.DENY, ALL_PEERS, None, "default deny"),)


def original_cilium_policy_name(name: str) -> str:
    """Return the name of the Cilium object that a policy was translated from, or else the policy's name."""
    namespace, _, own = name.partition("/")
    if own.startswith(_PREFIX):
        name = f"{CILIUM_KIND}/{namespace}/{own.removeprefix(_PREFIX)}"
    return name.partition(":")[0] if name.startswith((f"{CILIUM_KIND}/", f"{CLUSTERWIDE_KIND}/")) else name


def remove_translated_policies(
    cluster: ClusterSnapshot, names: Collection[str], origin: PolicyOrigin | None = None
) -> ClusterSnapshot:
    """Return the cluster without the policies that were translated from the named objects of one origin, or of all."""

    def is_kept(policy: NetworkPolicy | ClusterPolicy) -> bool:
        return origin not in (None, policy.origin) or original_cilium_policy_name(policy.display_name) not in names

    return replace(
        cluster,
        policies={key: policy for key, policy in cluster.policies.items() if is_kept(policy)},
        cluster_policies={key: policy for key, policy in cluster.cluster_policies.items() if is_kept(policy)},
    )


@dataclass(slots=True)
class _CiliumPolicyParser:
    """The parser state for one policy."""

    namespace: str | None
    """None for a cluster-wide policy."""
    name: str
    field_path: str
    """The field being parsed: `spec`, or an entry of `specs`."""
    namespace_selector: Selector = EVERYTHING
    pod_selector: Selector = EVERYTHING
    problems: list[str] = field(default_factory=list)

    @property
    def default_namespace_selector(self) -> Selector:
        """Return the namespace selector for a rule that has none: the policy's namespace, or all if cluster-wide."""
        if self.namespace is None:
            return EVERYTHING
        return make_selector([Requirement(NAMESPACE_NAME, Operator.IN, frozenset([self.namespace]))])

    @property
    def scope_description(self) -> str:
        """Return the pods that the policy can select, for messages."""
        return "pods" if self.namespace is None else "pods in its namespace"

    def to_cluster_policy(
        self, tier: Tier, priority: int, suffix: str, rules: Mapping[str, Sequence[TierRule]]
    ) -> ClusterPolicy:
        """Return a cluster policy in the given tier that selects the same pods as this Cilium policy."""
        title = (
            f"{CLUSTERWIDE_KIND}/{self.name}"
            if self.namespace is None
            else (f"{CILIUM_KIND}/{self.namespace}/{self.name}")
        )
        ingress, egress = (
            tuple(self._rule_with_default_namespaces(rule) for rule in rules.get(direction, ()))
            for direction in DIRECTIONS
        )
        return ClusterPolicy(
            f"{title}{suffix}", tier, priority, self.namespace_selector, self.pod_selector, ingress, egress
        )

    def _rule_with_default_namespaces(self, rule: TierRule) -> TierRule:
        return replace(
            rule,
            peers=tuple(
                PodPeer(self.default_namespace_selector, peer.pod_selector)
                if isinstance(peer, PodPeer) and peer.namespace_selector is None
                else peer
                for peer in map(self._scope_multi_cluster_peer, rule.peers)
            ),
        )

    def _scope_multi_cluster_peer(self, peer: Peer) -> Peer:
        if isinstance(peer, MultiClusterPeer) and peer.pod_peer.namespace_selector is None:
            return replace(peer, pod_peer=PodPeer(self.default_namespace_selector, peer.pod_peer.pod_selector))
        return peer

    def restrict_to_policy_namespace(self, rules: Sequence[PolicyRule]) -> tuple[PolicyRule, ...]:
        """Return the rules, limiting each `MultiClusterPeer` without a namespace selector to the policy's namespace."""
        return tuple(
            replace(rule, peers=rule.peers and tuple(map(self._scope_multi_cluster_peer, rule.peers))) for rule in rules
        )

    def to_accept_rules(self, direction: str, rules: Sequence[PolicyRule], reason: str) -> Sequence[TierRule]:
        """Convert Cilium allow rules to Accept rules of a tier. Omit and report rules with HTTP or SNI filters."""
        if any(rule.allowed_requests is not None for rule in rules):
            self.problems.append(
                f"{self.field_path}.{direction} has rules.http or serverNames {reason}; these entries open nothing."
            )
        return [
            TierRule("", TierAction.ACCEPT, rule.peers or ALL_PEERS, rule.ports, rule.field_path)
            for rule in rules
            if rule.allowed_requests is None
        ]


def parse_cilium_policy(
    namespace: str | None, name: str, spec: object, field_path: str = "spec"
) -> NetworkPolicy | ClusterPolicy | TranslatedCiliumPolicy:
    """Parse the spec of a Cilium policy; `namespace` is None for a cluster-wide policy.

    This function never raises; errors are listed in the result's `problems`.
    """
    policy = _CiliumPolicyParser(namespace, name, field_path)
    try:
        check_nested_value_limit(spec, field_path)
        section = expect_object(spec, field_path)
    except ManifestError as exc:
        policy.problems.append(f"{exc}; the policy isolates all {policy.scope_description}.")
        return _translate_policy(policy, _NO_RULES, {}, _BOTH_DIRECTIONS)
    if namespace is None and "nodeSelector" in section and "endpointSelector" not in section:
        policy.problems.append(
            f"{field_path}.nodeSelector selects host traffic, which this version does not "
            "restrict; the policy has no effect."
        )
        return _translate_policy(policy, _NO_RULES, {}, _NO_DIRECTION)
    has_valid_subject = True
    try:
        _parse_policy_endpoint_selector(policy, section)
    except ReservedSelectorError as exc:
        policy.problems.append(f"{exc}; the policy has no effect.")
        return _translate_policy(policy, _NO_RULES, {}, _NO_DIRECTION)
    except ManifestError as exc:
        _widen_invalid_subject(policy, section, exc)
        has_valid_subject = False
    allowed, denied = _parse_allow_and_deny_rules(policy, section)
    isolated = _default_deny_directions(policy, section)
    unknown = sorted(section.keys() - _SPEC_FIELDS)
    if unknown:
        policy.problems.append(
            f"{field_path} has the field {quote(unknown[0])}, which this version does not support; the "
            "policy opens nothing and isolates the pods that it selects."
        )
    if unknown or not has_valid_subject:
        return _translate_policy(policy, _NO_RULES, denied, _BOTH_DIRECTIONS)
    assert isinstance(spec, Mapping)
    policy.problems += (
        f"{field_path}.{direction} is empty and closes nothing; to close, write {direction}: [{{}}]."
        for direction in DIRECTIONS
        if direction in spec and not isolated[direction] and not spec[direction] and "enableDefaultDeny" not in section
    )
    return _translate_policy(policy, allowed, denied, isolated)


def _widen_invalid_subject(policy: _CiliumPolicyParser, section: Fields, error: ManifestError) -> None:
    """Select every pod that an invalid `endpointSelector` could mean, and report the error."""
    policy.pod_selector, namespaces = parse_endpoint_selector_leniently(section.get("endpointSelector"))
    is_clusterwide = policy.namespace is None
    policy.namespace_selector = namespaces if is_clusterwide else policy.default_namespace_selector
    pods = (
        f"the {policy.scope_description} with {format_selector(policy.pod_selector)}"
        if policy.pod_selector.requirements
        else f"all {policy.scope_description}"
    )
    scope = f" in namespaces {format_selector(namespaces)}" if is_clusterwide and namespaces.requirements else ""
    policy.problems.append(f"{error}; the policy isolates {pods}{scope} and opens nothing.")


def _parse_allow_and_deny_rules(
    policy: _CiliumPolicyParser, section: Fields
) -> tuple[Mapping[str, Sequence[PolicyRule]], Mapping[str, Sequence[TierRule]]]:
    """Return the allow rules and the deny rules, by direction."""
    paths = {direction: f"{policy.field_path}.{direction}" for direction in DIRECTIONS}
    allowed = {
        direction: parse_rules(section, direction, path, policy.problems) or () for direction, path in paths.items()
    }
    denied = {
        direction: (
            *parse_deny_rules(section, direction, f"{path}Deny", policy.problems),
            *parse_requires_as_deny_rules(section, direction, path, policy.default_namespace_selector, policy.problems),
        )
        for direction, path in paths.items()
    }
    return allowed, denied


def _parse_policy_endpoint_selector(policy: _CiliumPolicyParser, section: Fields) -> None:
    """Parse the `endpointSelector` of a Cilium policy into `policy`; raise `ManifestError` if it is invalid."""
    policy.namespace_selector = policy.default_namespace_selector
    field_path = f"{policy.field_path}.endpointSelector"
    if "endpointSelector" not in section:
        raise ManifestError(f"{field_path} is missing")
    pods, namespaces = parse_endpoint_selector(section["endpointSelector"], field_path, is_subject=True)
    if policy.namespace is not None and not all(
        requirement.key == NAMESPACE_NAME and matches_requirement(requirement, {NAMESPACE_NAME: policy.namespace})
        for requirement in (namespaces or EVERYTHING).requirements
    ):
        raise ManifestError(f"{field_path} can match pods outside the policy's namespace, which is not allowed")
    policy.pod_selector = pods
    policy.namespace_selector = (
        policy.default_namespace_selector if policy.namespace is not None else namespaces or EVERYTHING
    )


def _default_deny_directions(policy: _CiliumPolicyParser, section: Fields) -> Mapping[str, bool]:
    """Return the directions in which the policy denies by default."""
    defaults = {direction: bool(section.get(direction) or section.get(f"{direction}Deny")) for direction in DIRECTIONS}
    field_path = f"{policy.field_path}.enableDefaultDeny"
    try:
        given = expect_object(section.get("enableDefaultDeny"), field_path, DIRECTIONS)
        for direction, value in given.items():
            if not isinstance(value, bool):
                raise ManifestError(f"{field_path}.{direction} should be true or false, not {quote(value)}")  # noqa: TRY301 - handled below
    except ManifestError as exc:
        policy.problems.append(f"{exc}; the policy isolates the pods that it selects.")
        return dict.fromkeys(DIRECTIONS, True)
    return {**defaults, **{direction: value is True for direction, value in given.items()}}


def _translate_policy(
    policy: _CiliumPolicyParser,
    opened: Mapping[str, Sequence[PolicyRule]],
    denied: Mapping[str, Sequence[TierRule]],
    isolated: Mapping[str, bool],
) -> NetworkPolicy | ClusterPolicy | TranslatedCiliumPolicy:
    """Translate a Cilium policy to a NetworkPolicy, cluster policies or both.

    All errors of the Cilium policy are listed in the `problems` of the first resulting policy.
    """
    parts: list[NetworkPolicy | ClusterPolicy] = []
    if policy.namespace is None:
        reason = f"in a {CLUSTERWIDE_KIND}; write them as {CILIUM_KIND}"
        accepted = {direction: policy.to_accept_rules(direction, rules, reason) for direction, rules in opened.items()}
        parts.append(policy.to_cluster_policy(Tier.ADMIN, LAST, "", accepted))
        if any(isolated.values()):
            parts.append(
                policy.to_cluster_policy(
                    Tier.BASELINE,
                    FIRST,
                    _ISOLATES,
                    {direction: _ISOLATING for direction, is_isolated in isolated.items() if is_isolated},
                )
            )
    else:
        ingress, egress = (
            policy.restrict_to_policy_namespace(opened[direction]) if isolated[direction] else None
            for direction in DIRECTIONS
        )
        parts.append(NetworkPolicy(policy.namespace, f"{_PREFIX}{policy.name}", policy.pod_selector, ingress, egress))
        accepted = {
            direction: policy.to_accept_rules(direction, rules, "beside enableDefaultDeny: false")
            for direction, rules in opened.items()
            if not isolated[direction]
        }
        if any(accepted.values()):
            parts.append(policy.to_cluster_policy(Tier.ADMIN, LAST, "", accepted))
    if any(denied.values()):
        parts.append(policy.to_cluster_policy(Tier.ADMIN, FIRST, _DENIES, denied))
    parts[0] = replace(parts[0], problems=tuple(policy.problems))
    return parts[0] if len(parts) == 1 else TranslatedCiliumPolicy(tuple(parts))
