"""A client that a policy label names must reach some port of the server."""

import pytest

from weave.model.addresses import ip_address
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.npc.explain.named_peers import find_denied_named_clients
from weave.npc.policy.evaluation.matching import PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import ClusterSnapshot, NamespacedName, Pod, Protocol
from weave.npc.policy.parsing.label_policies import SUBJECT_LABEL, LabelPolicyBuilder


def pod(service: str, number: int, label: str = "", text: str | None = None) -> Pod:
    labels = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: service}
    if text is not None:
        labels |= {label: text, SUBJECT_LABEL: service}
    return Pod("shop", service, labels, (ip_address(f"10.32.0.{number}"),))


@pytest.mark.parametrize(
    ("allow", "egress", "ports", "directions"),
    [
        ("web:6380", None, [6379], ["ingress"]),
        (None, "db:6380", [6379], ["egress"]),
        ("web:6379", "example.org:443", [6379], ["egress"]),
        ("", "db", [6379], ["ingress"]),
        ("web:6379", "db", [6379, 9121], []),
        ("web:6380", None, [], []),
        ("other", None, [6379], []),
    ],
)
def test_only_a_named_client_without_any_port_is_reported(
    allow: str | None, egress: str | None, ports: list[int], directions: list[str]
) -> None:
    pods = [pod("db", 2, "weave.allow", allow), pod("web", 3, "weave.egress", egress), pod("other", 4)]
    cluster = ClusterSnapshot(pods={NamespacedName("shop", member.name): member for member in pods})
    policies = PolicyIndex(LabelPolicyBuilder().add_policies(cluster))
    denied = find_denied_named_clients(policies, pod_to_endpoint(pods[0], 4), [(Protocol.TCP, port) for port in ports])
    assert [(row["client"], row["direction"]) for row in denied] == [("10.32.0.3", name) for name in directions]
