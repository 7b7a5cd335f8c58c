"""weave-npc names the containers that escape a policy."""

import json

import pytest

from tests.unit.npc.containers import compose, host
from weave.model.containers.labels import COMPOSE_SERVICE, NAMESPACE, POD_NAME, POD_NAMESPACE
from weave.model.containers.policy_labels import EGRESS_LABEL
from weave.npc.explain.bypasses import find_bypassed_denials, find_namespace_escapes
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import Protocol


def cilium_policy(namespace: str = "shop", **rules: object) -> dict:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "db", "namespace": namespace},
        "spec": {"endpointSelector": {"matchLabels": {COMPOSE_SERVICE: "db"}}, **rules},
    }


@pytest.mark.parametrize(
    ("allowed", "labels", "expected"), [("all", {}, ["shop/job"]), ("host", {}, []), ("all", {EGRESS_LABEL: "web"}, [])]
)
def test_a_denied_client_that_a_published_port_admits_is_named(allowed, labels, expected) -> None:
    deny = {"fromEndpoints": [{"matchLabels": {COMPOSE_SERVICE: "job"}}]}
    policy = cilium_policy(ingress=[{"fromEntities": [allowed]}], ingressDeny=[deny])
    machine = host([compose("shop/db"), compose("shop/web"), compose("shop/job", labels)], json.dumps(policy))
    policies = PolicyIndex(machine.cluster)
    bypasses = find_bypassed_denials(policies, policies.endpoint_at(machine.address("shop/db")), [(Protocol.TCP, 80)])
    assert [bypass["client"] for bypass in bypasses] == expected


@pytest.mark.parametrize(("labels", "expected"), [({}, []), ({NAMESPACE: "shop"}, []), ({NAMESPACE: "x"}, ["shop/db"])])
def test_a_container_that_a_label_takes_out_of_its_project_is_named(labels, expected) -> None:
    cluster = host(
        [compose("shop/db", labels), compose("shop/web", labels)], json.dumps(cilium_policy(ingress=[{}]))
    ).cluster
    assert [escape["container"] for escape in find_namespace_escapes(cluster, cluster.pods)] == expected


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({}, 0),
        ({NAMESPACE: "default"}, 0),
        ({NAMESPACE: "prod"}, 0),
        ({NAMESPACE: "x"}, 1),
        ({POD_NAMESPACE: "x", POD_NAME: "a"}, 1),
        ({NAMESPACE: "x", EGRESS_LABEL: "web"}, 1),
    ],
)
def test_a_container_that_leaves_default_is_named_unless_its_namespace_has_a_policy_for_it(labels, expected) -> None:
    policies = "\n---\n".join(json.dumps(cilium_policy(namespace, ingress=[{}])) for namespace in ("default", "prod"))
    cluster = host([compose("shop/db", labels), compose("shop/web", {NAMESPACE: "x"})], policies).cluster
    assert len(list(find_namespace_escapes(cluster, cluster.pods))) == expected
