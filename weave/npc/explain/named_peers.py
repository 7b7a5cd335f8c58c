"""Find the clients that a policy label names, but that the labels deny at every port of a server. No I/O.

Such an entry has the wrong port, or lacks its counterpart in the label of the other container. A denial by any other
policy, such as a quarantine, is intended.
"""

from collections.abc import Iterator, Sequence

from weave.npc.policy.evaluation.evaluator import DirectionDecision, evaluate
from weave.npc.policy.evaluation.matching import (
    ConnectionEndpoint,
    PodConnection,
    PolicyIndex,
    matches_peer,
    pod_to_endpoint,
    rules_of,
)
from weave.npc.policy.model import Direction, PodPeer, PolicyOrigin, Protocol


def find_denied_named_clients(
    policies: PolicyIndex, server: ConnectionEndpoint, ports: Sequence[tuple[Protocol, int]]
) -> Iterator[dict[str, str]]:
    """Yield each such client of a server that listens on `ports`, with the denial at the first port."""
    assert server.address is not None
    for pod in policies.snapshot.pods.values() if ports else ():
        client = pod_to_endpoint(pod, server.address.version)
        if client.address is None or pod is server.pod:
            continue
        if not (
            _names(policies, server, client, Direction.INGRESS) or _names(policies, client, server, Direction.EGRESS)
        ):
            continue
        denials = [_find_label_denial(policies, PodConnection(client, server, *port)) for port in ports]
        if denials[0] is not None and all(denials):
            yield {
                "client": str(client.address),
                "direction": denials[0].direction.value,
                "policy": ", ".join(denials[0].stage_results[-1].policy_names),
            }


def _names(policies: PolicyIndex, subject: ConnectionEndpoint, other: ConnectionEndpoint, direction: Direction) -> bool:
    """Return whether the label of `subject` has an entry with the service of `other`."""
    return subject.pod is not None and any(
        isinstance(peer, PodPeer) and matches_peer(policies, peer, other, own_namespace=policy.namespace)
        for policy in policies.selecting_policies(subject.pod, direction)
        if policy.origin is PolicyOrigin.LABEL
        for rule in rules_of(policy, direction) or ()
        for peer in rule.peers or ()
    )


def _find_label_denial(policies: PolicyIndex, connection: PodConnection) -> DirectionDecision | None:
    verdict = evaluate(policies, connection)
    denials = (decision for decision in (verdict.egress, verdict.ingress) if not decision.is_allowed)
    return next((denial for denial in denials if denial.stage_results[-1].origin is PolicyOrigin.LABEL), None)
