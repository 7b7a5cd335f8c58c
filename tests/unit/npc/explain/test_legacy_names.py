"""A container has two released names: `shop/db`, and `default/FULL-ID`."""

from dataclasses import replace
from typing import Any

import pytest

from tests.lab.policy import policy
from weave.model.addresses import ip_address
from weave.npc.explain.change_effects import newly_allowed_traffic
from weave.npc.explain.connection import explain_verdicts_json
from weave.npc.explain.endpoints import resolve_connection_query
from weave.npc.explain.reachability import reachability_table, reachability_table_json
from weave.npc.explain.suggestion import select_pods
from weave.npc.policy.manifests import build_snapshot, parse_manifest
from weave.npc.policy.matching import PolicyIndex
from weave.npc.policy.model import Pod

DB = Pod("shop", "db", {"app": "db"}, (ip_address("10.32.0.1"),), is_also_in_default=True, container_id="d" * 64)
LEGACY = f"default/{DB.container_id}"
CLUSTER = build_snapshot([DB, parse_manifest(policy("db", "db", ingress=[]))])


@pytest.mark.parametrize("name", ["shop/db", LEGACY, DB.container_id])
def test_both_names_are_accepted_and_printed(name: str) -> None:
    policies = PolicyIndex(CLUSTER)
    trace = explain_verdicts_json(policies, resolve_connection_query(policies, "192.0.2.1", name))
    assert trace["destination"] == {"pod": "shop/db", "legacy_pod": LEGACY, "address": "10.32.0.1"}
    assert select_pods(CLUSTER, (), name, "default") == [DB]


def test_tables_and_changes_have_the_legacy_name() -> None:
    table: Any = reachability_table_json(reachability_table(CLUSTER, 4), 4)
    assert [end["legacy_members"] for end in table["ends"] if end["name"] == "shop/db"] == [[LEGACY]]
    assert {row["legacy_to"] for row in newly_allowed_traffic(CLUSTER, replace(CLUSTER, policies={}))} == {LEGACY}
