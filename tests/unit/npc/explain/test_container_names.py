"""The policy commands accept a container's name or its full ID, and print its name."""

import pytest

from tests.lab.policy import policy
from weave.model.addresses import ip_address
from weave.npc.explain.connection import explain_verdicts_json
from weave.npc.explain.endpoints import resolve_connection_query
from weave.npc.explain.suggestions.suggestion import select_pods
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import Pod
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest

DB = Pod("shop", "db", {"app": "db"}, (ip_address("10.32.0.1"),), is_also_in_default=True, container_id="d" * 64)
CLUSTER = build_snapshot([DB, parse_manifest(policy("db", "db", ingress=[]))])


@pytest.mark.parametrize("name", ["shop/db", f"default/{DB.container_id}", DB.container_id])
def test_a_container_is_found_by_name_and_by_full_id(name: str) -> None:
    policies = PolicyIndex(CLUSTER)
    trace = explain_verdicts_json(policies, resolve_connection_query(policies, "192.0.2.1", name))
    assert trace["destination"] == {"pod": "shop/db", "address": "10.32.0.1"}
    assert select_pods(CLUSTER, (), name, "default") == [DB]
