"""Policies of Kubernetes are changed and restored with the rights of the user."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.unit.features.policy.policy_rollback.memory_set import MemorySet
from tests.unit.kube.server import AUTHORITY, Reply, Request, serving
from weave.api.policy_change import PolicyChange
from weave.errors import EnvironmentFailure
from weave.features.policy.policy_rollback.controller import PolicyRollbackController, roll_back_journalled_change
from weave.features.policy.policy_rollback.core import canonical_json

POLICIES = "/apis/networking.k8s.io/v1/namespaces/shop/networkpolicies"
NEW = {"kind": "NetworkPolicy", "metadata": {"name": "new", "namespace": "shop"}, "spec": {"podSelector": {}}}
OLD = {
    "kind": "NetworkPolicy",
    "spec": {"podSelector": {"matchLabels": {"app": "db"}}},
    "metadata": {
        "name": "old",
        "namespace": "shop",
        "uid": "u1",
        "labels": {"tool": "helm"},
        "annotations": {"a": "b"},
    },
}


class PolicyApi:
    """An API server that keeps policies, and adds to them what a real one adds."""

    def __init__(self) -> None:
        self.objects: dict[str, Mapping[str, Any]] = {}
        self.version = 0
        self.is_down = False
        self.store(f"{POLICIES}/old", OLD)

    def store(self, path: str, manifest: Mapping[str, Any]) -> Reply:
        self.version += 1
        spec = {**manifest["spec"], "policyTypes": ["Ingress"]}
        self.objects[path] = {
            **manifest,
            "spec": spec,
            "metadata": {**manifest["metadata"], "resourceVersion": str(self.version), "generation": self.version},
        }
        return Reply(value=self.objects[path])

    def __call__(self, request: Request) -> Reply:
        assert request.headers["authorization"] == "Bearer mine"
        current = self.objects.get(request.path)
        if self.is_down:
            return Reply(503, {})
        if request.method == "POST":
            return self.store(f"{request.path}/{request.json['metadata']['name']}", request.json)
        if current is None:
            return Reply(404, {})
        if request.method == "PUT":
            is_current = request.json["metadata"]["resourceVersion"] == current["metadata"]["resourceVersion"]
            return self.store(request.path, request.json) if is_current else Reply(409, {})
        if request.method == "DELETE":
            del self.objects[request.path]
        return Reply(value=current)

    def contents(self) -> dict[str, bytes]:
        return {path.rpartition("/")[2]: canonical_json(one) for path, one in self.objects.items()}


@pytest.mark.slow
@pytest.mark.parametrize("is_killed", [False, True], ids=["on request", "after a crash of the router"])
async def test_objects_are_restored(tmp_path: Path, is_killed: bool) -> None:
    api, journal = PolicyApi(), tmp_path / "journal"
    before = api.contents()
    changed = {**OLD, "spec": NEW["spec"], "metadata": {"name": "old", "namespace": "shop"}}
    contents = {f"{POLICIES}/old": json.dumps(changed).encode(), f"{POLICIES}/new": json.dumps(NEW).encode()}

    async def scene() -> None:
        async with serving(api) as server:
            access = {"server": server.url, "authority": AUTHORITY, "token": "mine"}
            changes = PolicyRollbackController(journal, MemorySet())
            name = await changes.begin_change(PolicyChange(contents, 60, access))
            assert api.contents().keys() == {"old", "new"}
            old = api.objects[f"{POLICIES}/old"]
            assert (old["metadata"]["labels"], old["spec"]["podSelector"]) == ({"tool": "helm"}, {})
            if is_killed:
                await roll_back_journalled_change(journal)
                return
            api.is_down = True
            with pytest.raises(EnvironmentFailure):
                await changes.confirm_or_roll_back(name, keep=False)
            api.is_down = False
            assert (await changes.confirm_or_roll_back(name, keep=False))["State"] == "taken back"

    await scene()
    assert api.contents() == before
