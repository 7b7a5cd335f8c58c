"""Build policies and tiers for two pods."""

from ipaddress import ip_address

from weave.npc.policy.model import Namespace, Pod
from weave.npc.policy.parsing.manifests import parse_manifest

A = Pod("x", "a", {"app": "a"}, (ip_address("10.0.0.1"), ip_address("fd00::1")))
B = Pod("default", "b", {"app": "b"}, (ip_address("10.0.0.2"),))
SPACES = (Namespace("x", {"team": "red"}), Namespace("default", {}))


def policy(name, namespace="default", **spec):
    return parse_manifest(
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": name, "namespace": namespace},
            "spec": spec,
        }
    )


def tier(name, tier="Admin", **rules):
    return parse_manifest(
        {
            "apiVersion": "policy.networking.k8s.io/v1alpha2",
            "kind": "ClusterNetworkPolicy",
            "metadata": {"name": name},
            "spec": {"tier": tier, "priority": 1, "subject": {"namespaces": {}}, **rules},
        }
    )
