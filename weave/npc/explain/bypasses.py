"""Find the containers that escape a policy through a published port or through a namespace label. No I/O."""

from collections.abc import Iterable, Iterator
from itertools import islice, product

from weave.addresses import EVERYWHERE
from weave.labels import compose_service_of
from weave.npc.policy.cilium import original_cilium_policy_name
from weave.npc.policy.evaluator import EvaluationStage, evaluate_direction
from weave.npc.policy.matching import ConnectionEndpoint, PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import ClusterSnapshot, Direction, NamespacedName, Protocol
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


def find_project_escapes(cluster: ClusterSnapshot, local: Iterable[NamespacedName]) -> Iterator[dict[str, str]]:
    """Yield the containers that a policy of their Compose project would select, if no label changed their namespace."""
    for name in local:
        pod = cluster.pods[name]
        compose = compose_service_of(pod.labels)
        if compose is None or compose[0] in pod.namespaces:
            continue
        for key, policy in cluster.policies.items():
            if policy.namespace == compose[0] and selector_matches(policy.pod_selector, pod.labels):
                yield {"container": "/".join(compose), "namespace": pod.namespace, "policy": str(key)}
                break
