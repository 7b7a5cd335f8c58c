"""Write the NetworkPolicies that allow one denied connection, and change no other verdict. No I/O.

A NetworkPolicy isolates its pods within its origin and direction. So a rule is added only where a NetworkPolicy of the
same origin isolates the pod already. Like every policy, the rule covers all replicas of the two workloads.
"""

from collections.abc import Iterator
from zlib import crc32

from weave.errors import LocalError
from weave.npc.explain.suggestions.identity import WorkloadIndex
from weave.npc.explain.suggestions.suggestion import SuggestedPolicy, SuggestedRule, policy_name_stem
from weave.npc.policy.evaluation.evaluator import EvaluationStage, evaluate_direction
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Direction, PolicyOrigin
from weave.npc.policy.origins import select_origins


def plan_allow_policies(
    cluster: ClusterSnapshot, connection: PodConnection
) -> Iterator[tuple[PolicyOrigin, SuggestedPolicy]]:
    """Yield a policy for each origin and direction that denies a connection; raise `LocalError` if none can help."""
    for origin in PolicyOrigin:
        policies = PolicyIndex(select_origins(cluster, [origin]))
        for direction in Direction:
            decision = evaluate_direction(policies, connection, direction)
            if decision.is_allowed:
                continue
            denial = decision.stage_results[-1]
            if denial.stage is not EvaluationStage.POLICY or origin not in (PolicyOrigin.HOST, PolicyOrigin.NETWORK):
                advice = "edit weave.allow or weave.egress" if origin is PolicyOrigin.LABEL else "edit that policy"
                raise LocalError(
                    f"nothing was applied: no other policy can lift the denial by {', '.join(denial.policy_names)}; "
                    f"{advice}"
                )
            yield origin, _build_policy(WorkloadIndex(cluster), connection, direction)


def _build_policy(workloads: WorkloadIndex, connection: PodConnection, direction: Direction) -> SuggestedPolicy:
    is_ingress = direction is Direction.INGRESS
    own, peer = (
        (connection.destination, connection.source) if is_ingress else (connection.source, connection.destination)
    )
    assert own.pod is not None
    if connection.protocol is None or peer.address is None or peer.address.is_unspecified:
        raise LocalError("nothing was applied: a rule for one connection needs a port, and a container or an IP")
    subject = workloads.workload_of(own.pod)
    if not subject.has_label and len(subject.pods) > 1:
        raise LocalError(f"nothing was applied: no label distinguishes {own.pod.name} from other containers; add one")
    peer_workload = None if peer.pod is None or peer.pod.host_network else workloads.workload_of(peer.pod)
    ports = ((connection.protocol, connection.port),)
    if peer_workload is not None and peer_workload.has_label:
        rule = SuggestedRule(peer_workload, (), ports)
        peer_identity = f"{peer_workload.namespace} {peer_workload.selector}"
    else:
        peer_identity = f"{peer.address}/{peer.address.max_prefixlen}"
        rule = SuggestedRule(None, (peer_identity,), ports)
    digest = crc32(f"{subject.namespace} {subject.selector} {peer_identity} {ports}".encode())  # replaces no other rule
    return SuggestedPolicy(
        f"{policy_name_stem(subject)}-{direction.value}-{connection.port}-{digest:08x}",
        subject,
        ingress=(rule,) if is_ingress else (),
        egress=() if is_ingress else (rule,),
        includes_dns_egress_rule=False,
        directions=(direction,),
    )
