"""Build the updates of a policy source."""

from collections.abc import Mapping
from typing import Any

from weave.npc.source.store import ObjectChanged, parse_changed_object, read_object_key


def pod(name: str = "web", address: str = "10.32.0.1", **labels: str) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"namespace": "x", "name": name, "labels": labels},
        "spec": {"containers": []},
        "status": {"podIPs": [{"ip": address}]},
    }


def policy(name: str = "deny", spec: object = None) -> dict[str, Any]:
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"namespace": "x", "name": name},
        "spec": spec or {"podSelector": {}},
    }


def upsert(manifest: Mapping[str, Any]) -> ObjectChanged:
    return parse_changed_object(read_object_key(manifest), manifest)
