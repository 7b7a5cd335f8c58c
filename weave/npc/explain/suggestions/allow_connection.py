"""Write the NetworkPolicies that allow one denied connection, and change no other verdict. No I/O.

A NetworkPolicy isolates its pods within its origin and direction. So a rule is added only where a NetworkPolicy of the
same origin isolates the pod already. Like every policy, the rule covers all replicas of the two workloads.
If a rule would cover more or less than that, now or after an IP gets a new owner, nothing is planned.
"""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import replace
from zlib import crc32

from weave.api.monitoring.workloads import select_workload_labels
from weave.errors import LocalError
from weave.model.addresses import IPNetwork
from weave.model.containers.labels import COMPOSE_SERVICE
from weave.npc.explain.suggestions.identity import Workload, WorkloadIndex
from weave.npc.explain.suggestions.suggestion import SuggestedPolicy, SuggestedRule, policy_name_stem
from weave.npc.policy.evaluation.evaluator import EvaluationStage, evaluate_direction
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Direction, Operator, Pod, PolicyOrigin, Requirement
from weave.npc.policy.origins import select_origins
from weave.npc.policy.selectors import make_selector

MAX_NAMED_WORKLOADS = 4


def plan_allow_policies(
    cluster: ClusterSnapshot,
    connection: PodConnection,
    workload_by_container: Mapping[str, str] = frozendict(),
    container_ranges: Collection[IPNetwork] = (),
) -> Iterator[tuple[PolicyOrigin, SuggestedPolicy]]:
    """Yield a policy for each origin and direction that denies a connection; raise `LocalError` if none can help."""
    _refuse_unowned_ips(cluster, connection, container_ranges)
    workloads = WorkloadIndex(cluster, workload_by_container)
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
            policy = _build_policy(workloads, connection, direction)
            if not all(policies.selecting_policies(cluster.pods[key], direction) for key in policy.workload.pods):
                raise LocalError(
                    f"nothing was applied: a new policy would also isolate other replicas of "
                    f"{policy.workload.names[0]}; edit {', '.join(denial.policy_names)}"
                )
            yield origin, policy


def _refuse_unowned_ips(cluster: ClusterSnapshot, connection: PodConnection, ranges: Collection[IPNetwork]) -> None:
    host_ips = {ip for node in cluster.nodes.values() for ip in (*node.addresses, *node.router_reported_ips)}
    for end in (connection.source, connection.destination):
        ip = end.address
        if end.pod is None and ip is not None and ip not in host_ips and any(ip in network for network in ranges):
            raise LocalError(
                f"nothing was applied: no running container has {ip}, and a rule for that IP would apply to its next "
                "owner; start the container, and repeat the command with the name of its workload"
            )


def _require_exact(workload: Workload, pod: Pod) -> Workload:
    if not workload.is_exact:
        names = " and ".join(workload.names[:MAX_NAMED_WORKLOADS])
        problem = f"no label distinguishes {names}" if len(workload.names) > 1 else f"no label identifies {names}"
        place = "containers" if pod.container_id else "pods"
        raise LocalError(f"nothing was applied: {problem}; give the {place} of each workload their own label `app`")
    if pod.container_id and "app" in select_workload_labels(pod.labels):  # a later Compose service may have that label
        not_compose = Requirement(COMPOSE_SERVICE, Operator.DOES_NOT_EXIST)
        return replace(workload, selector=make_selector([*workload.selector.requirements, not_compose]))
    return workload


def _build_policy(workloads: WorkloadIndex, connection: PodConnection, direction: Direction) -> SuggestedPolicy:
    is_ingress = direction is Direction.INGRESS
    own, peer = (
        (connection.destination, connection.source) if is_ingress else (connection.source, connection.destination)
    )
    assert own.pod is not None
    if connection.protocol is None or peer.address is None or peer.address.is_unspecified:
        raise LocalError("nothing was applied: a rule for one connection needs a port, and a container or an IP")
    subject = _require_exact(workloads.workload_of(own.pod), own.pod)
    ports = ((connection.protocol, connection.port),)
    if peer.pod is not None and not peer.pod.host_network:
        peer_workload = _require_exact(workloads.workload_of(peer.pod), peer.pod)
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
