"""Find the containers that escape a policy through a published port or through a namespace label. No I/O."""

from collections.abc import Iterable, Iterator
from itertools import islice, product

from weave.model.addresses import EVERYWHERE
from weave.model.containers.labels import DEFAULT_NAMESPACE, compose_service_of
from weave.npc.policy.evaluation.evaluator import EvaluationStage, evaluate_direction
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import ClusterSnapshot, Direction, NamespacedName, Pod, PolicyOrigin, Protocol
from weave.npc.policy.parsing.cilium import original_cilium_policy_name
from weave.npc.policy.selectors import selector_matches

MAX_EVALUATIONS = 10_000
"""The pairs of a port and a client that one query evaluates, because `weave check` waits only a second."""
_DENY_STAGES = (EvaluationStage.ADMIN, EvaluationStage.BASELINE)


def find_bypassed_denials(
    policies: PolicyIndex, server: ConnectionEndpoint, ports: Iterable[tuple[Protocol, int]]
) -> Iterator[dict[str, str]]:
    """Yield the clients that a deny rule blocks, but that a published port admits as unknown clients.

    A client with an egress policy is skipped, because that policy decides whether the client reaches the host.
    """
    assert server.address is not None
    if not policies.snapshot.cluster_policies:
        return
    family = server.address.version
    unknown = ConnectionEndpoint(EVERYWHERE[family].network_address, is_unknown_client=True)
    open_ports = [
        port
        for port in ports
        if evaluate_direction(policies, PodConnection(unknown, server, *port), Direction.INGRESS).is_allowed
    ]
    for (protocol, port), (name, pod) in islice(product(open_ports, policies.snapshot.pods.items()), MAX_EVALUATIONS):
        connection = PodConnection(pod_to_endpoint(pod, family), server, protocol, port)
        decision = evaluate_direction(policies, connection, Direction.INGRESS)
        result = decision.stage_results[-1]
        if (
            not decision.is_allowed
            and result.stage in _DENY_STAGES
            and not policies.policies_by_origin(pod, Direction.EGRESS)
        ):
            policy = original_cilium_policy_name(result.policy_names[0])
            yield {"client": str(name), "port": f"{protocol.value.lower()}/{port}", "policy": policy}


def find_namespace_escapes(cluster: ClusterSnapshot, local: Iterable[NamespacedName]) -> Iterator[dict[str, str]]:
    """Yield the containers that a policy would select, if no label changed their namespace."""
    for name in local:
        pod = cluster.pods[name]
        if policy := _find_missed_project_policy(cluster, pod) or _find_missed_default_policy(cluster, pod):
            container = "/".join(compose_service_of(pod.labels) or (pod.name,))
            yield {"container": container, "namespace": pod.namespace, "policy": str(policy)}


def _find_missed_project_policy(cluster: ClusterSnapshot, pod: Pod) -> NamespacedName | None:
    compose = compose_service_of(pod.labels)
    return None if compose is None or compose[0] in pod.namespaces else _find_matching_policy(cluster, compose[0], pod)


def _find_missed_default_policy(cluster: ClusterSnapshot, pod: Pod) -> NamespacedName | None:
    """Leaving `default` is the label's purpose, so skip a container that a policy of its new namespace selects."""
    if DEFAULT_NAMESPACE in pod.namespaces or _find_matching_policy(cluster, pod.namespace, pod):
        return None
    return _find_matching_policy(cluster, DEFAULT_NAMESPACE, pod)


def _find_matching_policy(cluster: ClusterSnapshot, namespace: str, pod: Pod) -> NamespacedName | None:
    """Return a policy of a namespace that matches a pod's labels. Skip label policies, which an image can set."""
    for name, policy in cluster.policies.items():
        is_candidate = policy.namespace == namespace and policy.origin is not PolicyOrigin.LABEL
        if is_candidate and selector_matches(policy.pod_selector, pod.labels):
            return name
    return None
