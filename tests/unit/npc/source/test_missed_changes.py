"""A hold covers only the containers whose traffic the missed change may deny."""

import json

import pytest

from tests.lab.policy import from_app, policy
from weave.npc.source.missed_changes import select_affected_containers
from weave.npc.source.store import PolicyStore, parse_changed_object, read_object_key

CURRENT = [
    policy("db", "db", ingress=[]),
    policy("job", "job", egress=[]),
    policy("web", "web", ingress=[{"from": [{"namespaceSelector": {"matchLabels": {"team": "a"}}}]}]),
]


@pytest.mark.parametrize(
    ("name", "earlier", "ingress", "egress"),
    [
        ("NetworkPolicy default/db", None, ["db"], []),
        ("NetworkPolicy default/job", None, [], ["job"]),
        ("NetworkPolicy default/gone", policy("gone", "db", ingress=[from_app("job")]), ["db"], []),
        ("NetworkPolicy default/gone", policy("gone", "free", ingress=[]), [], []),
        ("Namespace shop", None, ["web"], []),
    ],
)
def test_affected_containers(name: str, earlier: object, ingress: list[str], egress: list[str]) -> None:
    network = PolicyStore()
    network.apply([parse_changed_object(read_object_key(manifest), manifest) for manifest in CURRENT])
    containers = {app: {"app": app} for app in ("db", "job", "web", "free")}
    missed = {name: json.dumps(earlier) if earlier else ""}
    assert select_affected_containers(network, missed, containers) == {"ingress": ingress, "egress": egress}
