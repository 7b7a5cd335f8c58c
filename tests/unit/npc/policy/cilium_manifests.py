"""Build CiliumNetworkPolicies, and the pods that they select."""

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any

from weave.npc.policy.model import Namespace, Pod

NAMES = {"server": "x", "client": "x", "other": "x", "far": "y"}
PODS = {
    name: Pod(place, name, {"app": name}, (ip_address(f"10.0.0.{index}"), ip_address(f"fd00::{index}")))
    for index, (name, place) in enumerate(NAMES.items(), 1)
}
SPACES = [Namespace(name, {"kubernetes.io/metadata.name": name, "team": name}) for name in "xy"]
SERVER = {"matchLabels": {"app": "server"}}
CLIENT = {"fromEndpoints": [{"matchLabels": {"app": "client"}}]}


def manifest(**spec: Any) -> Mapping[str, Any]:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "p", "namespace": "x"},
        "spec": {"endpointSelector": SERVER, **spec},
    }


def ports(*numbers: str, **more: Any) -> list[Any]:
    return [{"ports": [{"port": number, "protocol": "TCP"} for number in numbers], **more}]
