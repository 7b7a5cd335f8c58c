"""Replay recorded flows against changed policies. No I/O.

JSON: `{"cuts": [F], "opens": [F], "limits": [F], "gone": [F], "judged"}`; F is `{"from", "to", "protocol", "port",
"connections", "seconds_ago", "direction", "policies"}`. `cuts` are flows that would be denied, and `opens` are flows
that would be allowed. `limits` are flows that HTTP rules would filter; their requests cannot be evaluated, because
requests are not recorded. Of the flows recorded as allowed, `gone` lists those that cannot be evaluated, and `judged`
counts the rest.
"""

from collections.abc import Iterable, Iterator, Sequence, Set
from dataclasses import dataclass, field, replace
from functools import cache, partial

from weave.api.monitoring.flows import INVALID_PACKET, FlowReport, PairKey, flow_group_key
from weave.api.text.formatting import align_columns, format_age, format_port
from weave.errors import LocalError
from weave.npc.explain.connection import CLUSTER_STAGES, cluster_policy_display_name, parse_policy_key
from weave.npc.explain.recorded import Owners, resolve_flows
from weave.npc.policy.evaluation.evaluator import DirectionDecision, StageResult, evaluate_direction
from weave.npc.policy.evaluation.groups import collect_references
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Direction, NamespacedName, Tier
from weave.npc.policy.parsing.cilium import original_cilium_policy_name, remove_translated_policies
from weave.npc.policy.requests import NOT_HTTP

DENIED = "denied"
_Governed = tuple[NamespacedName, Direction]


@dataclass(frozen=True, slots=True)
class ReplayedFlow:
    """A flow: the connections from one client to one server port."""

    source: str
    destination: str
    protocol: str
    port: int
    connection_count: int
    """0 if the connections are older than an hour, and so no longer counted."""
    seconds_since_last_connection: float
    """The time since the last connection."""
    denied_direction: str = ""
    """The direction in which policies deny the flow: egress or ingress."""
    denying_policies: tuple[str, ...] = ()
    """The policies that deny the flow."""


@dataclass(frozen=True, slots=True)
class ReplayResult:
    """The effect that a policy change would have had on the recorded flows."""

    newly_denied: Sequence[ReplayedFlow]
    """The flows that were allowed and would be denied."""
    newly_allowed: Sequence[ReplayedFlow]
    """The flows that were denied and would be allowed."""
    unresolved_flows: Sequence[ReplayedFlow]
    """The flows that cannot be evaluated, because their source or destination no longer exists."""
    evaluated_count: int
    """The number of allowed flows that were evaluated."""
    newly_http_filtered: Sequence[ReplayedFlow] = field(default_factory=list)
    """The flows that were fully allowed and would become subject to HTTP rules."""


def replay_flows(
    before: ClusterSnapshot, after: ClusterSnapshot, flows: Sequence[FlowReport], owners: Owners
) -> ReplayResult:
    """Return the effect of a policy change on the recorded flows. `before` and `after` have the same pods.

    Each flow is evaluated against both the old and the new policies. Its recorded verdict is not used for the
    comparison, because the policies may have changed since the flow was recorded.
    """
    old = PolicyIndex(before)
    new = PolicyIndex(after)
    recorded = resolve_flows(new, flows, owners)
    cuts = []
    opens = []
    limits = []
    deciding = cache(partial(_denying_policy_names, before, after))
    changed = _pods_with_changed_policies(old, new)

    def denied(flow: FlowReport, decision: DirectionDecision) -> ReplayedFlow:
        return _to_replayed_flow(flow, decision.direction.value, deciding(decision.stage_results[-1]))

    for recorded_connection in recorded.connections:
        if changed.isdisjoint(_connection_pods_with_direction(recorded_connection.connection)):
            continue
        was_allowed = recorded_connection.flow["Verdict"] != DENIED
        denial = _find_denying_decision(new, recorded_connection.connection)
        if denial is None and was_allowed:
            unread = replace(recorded_connection.connection, request=NOT_HTTP)
            limit = _find_denying_decision(new, unread)
            if limit is not None and _find_denying_decision(old, unread) is None:
                limits.append(denied(recorded_connection.flow, limit))
        if (denial is None) == was_allowed or (
            _find_denying_decision(old, recorded_connection.connection) is None
        ) != was_allowed:
            continue
        if denial is None:
            opens.append(_to_replayed_flow(recorded_connection.flow))
        else:
            cuts.append(denied(recorded_connection.flow, denial))
    gone = [_to_replayed_flow(flow) for flow in recorded.unresolved if flow["Verdict"] != DENIED]
    evaluated = {
        (
            recorded_connection.flow["From"]["Name"],
            recorded_connection.flow["To"]["Name"],
            recorded_connection.flow["Protocol"],
            recorded_connection.flow["Port"],
        )
        for recorded_connection in recorded.connections
        if recorded_connection.flow["Verdict"] != DENIED
    }
    return ReplayResult(
        _merge_flows(cuts), _merge_flows(opens), _merge_flows(gone), len(evaluated), _merge_flows(limits)
    )


def _pods_with_changed_policies(old: PolicyIndex, new: PolicyIndex) -> Set[_Governed]:
    """Return each (pod, direction) whose policies differ between `old` and `new`."""
    return {
        (key, direction)
        for key, pod in new.snapshot.pods.items()
        for direction in Direction
        if old.selecting_policies(pod, direction) != new.selecting_policies(pod, direction)
        or any(old.tier_policies(pod, direction, tier) != new.tier_policies(pod, direction, tier) for tier in Tier)
    }


def _connection_pods_with_direction(connection: PodConnection) -> Iterator[_Governed]:
    for pod, direction in ((connection.source.pod, Direction.EGRESS), (connection.destination.pod, Direction.INGRESS)):
        if pod is not None:
            yield NamespacedName(pod.namespace, pod.name), direction


def flows_denied_by_change(
    before: ClusterSnapshot, recorded_flows: Iterable[FlowReport], denied: Sequence[FlowReport], owners: Owners
) -> list[FlowReport]:
    """Return the flows in `denied` that the old policies, `before`, allowed.

    A flow counts only if the flow history, `recorded_flows`, also lists it as allowed. A UDP flow only has to be
    listed, because a denial replaces the earlier verdict of a UDP flow in the history. An invalid packet, such as a
    late RST, does not count, because any policy drops it.
    """
    used = {_flow_key(flow) for flow in recorded_flows if flow["Verdict"] != DENIED or flow["Protocol"] == "udp"}
    policies = PolicyIndex(before)
    in_use = [flow for flow in denied if _flow_key(flow) in used and flow["Policy"] != INVALID_PACKET]
    known = resolve_flows(policies, in_use, owners).connections
    return [
        recorded_connection.flow
        for recorded_connection in known
        if _find_denying_decision(policies, recorded_connection.connection) is None
    ]


def _flow_key(flow: FlowReport) -> PairKey:
    return flow_group_key(flow["From"], flow["To"], flow["Protocol"], flow["Port"])


def _find_denying_decision(policies: PolicyIndex, connection: PodConnection) -> DirectionDecision | None:
    """Return the decision that denies a connection; None if it is allowed. Skip directions without policies."""
    for pod, direction in ((connection.source.pod, Direction.EGRESS), (connection.destination.pod, Direction.INGRESS)):
        if pod is None or not (policies.selecting_policies(pod, direction) or policies.snapshot.cluster_policies):
            continue
        decision = evaluate_direction(policies, connection, direction)
        if not decision.is_allowed:
            return decision
    return None


def _to_replayed_flow(flow: FlowReport, direction: str = "", policies: tuple[str, ...] = ()) -> ReplayedFlow:
    return ReplayedFlow(
        flow["From"]["Name"],
        flow["To"]["Name"],
        flow["Protocol"],
        flow["Port"],
        flow["Connections"],
        flow["SecondsAgo"],
        direction,
        policies,
    )


def _denying_policy_names(before: ClusterSnapshot, after: ClusterSnapshot, denial: StageResult) -> tuple[str, ...]:
    """Return the policy names to report for a denial.

    If any of its NetworkPolicies differ between `before` and `after`, return only the changed ones.
    """
    policies = denial.policy_names
    if denial.stage in CLUSTER_STAGES:
        return tuple(map(cluster_policy_display_name, policies))
    keys = {name: parse_policy_key(name, denial.origin) for name in policies}
    changed = tuple(name for name, key in keys.items() if before.policies.get(key) != after.policies.get(key))
    return changed or policies


def _merge_flows(flows: Iterable[ReplayedFlow]) -> list[ReplayedFlow]:
    """Merge flows that differ only in the IPs of their client or server; return all flows, most recent first."""
    groups: dict[object, list[ReplayedFlow]] = {}
    for flow in flows:
        key = flow.source, flow.destination, flow.protocol, flow.port, flow.denied_direction, flow.denying_policies
        groups.setdefault(key, []).append(flow)
    merged = [
        ReplayedFlow(
            flow.source,
            flow.destination,
            flow.protocol,
            flow.port,
            sum(flow.connection_count for flow in alike),
            min(flow.seconds_since_last_connection for flow in alike),
            flow.denied_direction,
            flow.denying_policies,
        )
        for alike in groups.values()
        for flow in alike[:1]
    ]
    return sorted(
        merged, key=lambda flow: (flow.seconds_since_last_connection, flow.source, flow.destination, flow.port)
    )


# The change


def remove_policies(cluster: ClusterSnapshot, names: Sequence[str], namespace: str) -> ClusterSnapshot:
    """Return the cluster without the named policies; raise `LocalError` for an unknown policy name."""
    namespaced = {policy.display_name for policy in cluster.policies.values()}
    cluster_wide = {policy.name for policy in cluster.cluster_policies.values()}
    objects = set()
    for name in names:
        qualified = name if "/" in name else f"{namespace}/{name}"
        if qualified not in namespaced and name not in cluster_wide:
            raise LocalError(f"there is no policy {name}; write a NetworkPolicy as NAMESPACE/NAME")
        objects.add(original_cilium_policy_name(qualified if qualified in namespaced else name))
    return remove_translated_policies(cluster, objects)


def unresolved_domains(before: ClusterSnapshot, after: ClusterSnapshot) -> list[str]:
    """Return the domain names that the policies in `after` use, but for which `before` has no learned addresses."""
    return sorted(collect_references([after]).domains - before.addresses_by_domain.keys())


# Output


def replay_text(result: ReplayResult) -> str:
    """Format the effect of a policy change on the recorded flows as text."""
    tables = {
        "allowed flows that the change would deny": result.newly_denied,
        "denied flows that the change would allow": result.newly_allowed,
        "flows that HTTP rules would start to filter": result.newly_http_filtered,
    }
    parts = [_format_table(title, flows) for title, flows in tables.items() if flows]
    if skipped := len(result.unresolved_flows):
        parts.append(f"{skipped} recorded flows were skipped, because their client or server no longer exists.")
    if not result.evaluated_count:
        parts.append(
            "No flows were recorded, so this test cannot show what the change would deny; try `weave policy diff`."
        )
    elif not result.newly_denied:
        parts.append(f"The change would deny none of the {result.evaluated_count} recorded flows.")
    return "\n\n".join(parts)


def _format_table(title: str, flows: Sequence[ReplayedFlow]) -> str:
    has_policies = any(flow.denying_policies for flow in flows)
    rows = [("FROM", "TO", "PORT", "CONNECTIONS", "LAST", "DENIED BY" if has_policies else "")]
    rows += [
        (
            flow.source,
            flow.destination,
            format_port(flow.protocol, flow.port),
            str(flow.connection_count or "-"),
            format_age(flow.seconds_since_last_connection),
            f"{', '.join(flow.denying_policies)} ({flow.denied_direction})" if has_policies else "",
        )
        for flow in flows
    ]
    return "\n".join([f"{title}:", *(f"  {line}" for line in align_columns(rows, numeric_columns=(3,)))])


def replay_json(result: ReplayResult) -> dict[str, object]:
    """Return the effect of a policy change on the recorded flows as JSON."""
    return {
        "cuts": _flows_json(result.newly_denied),
        "opens": _flows_json(result.newly_allowed),
        "limits": _flows_json(result.newly_http_filtered),
        "gone": _flows_json(result.unresolved_flows),
        "judged": result.evaluated_count,
    }


def _flows_json(flows: Sequence[ReplayedFlow]) -> list[object]:
    return [
        {
            "from": flow.source,
            "to": flow.destination,
            "protocol": flow.protocol,
            "port": flow.port,
            "connections": flow.connection_count,
            "seconds_ago": flow.seconds_since_last_connection,
            "direction": flow.denied_direction,
            "policies": list(flow.denying_policies),
        }
        for flow in flows
    ]
