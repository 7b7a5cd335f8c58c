"""weave-npc names the containers that escape a policy."""

import json

import pytest

from tests.unit.npc.containers import compose, host
from weave.labels import COMPOSE_SERVICE, NAMESPACE
from weave.npc.explain.bypasses import find_bypassed_denials, find_project_escapes
from weave.npc.policy.matching import PolicyIndex
from weave.npc.policy.model import Protocol
from weave.policy_labels import EGRESS_LABEL


def cilium_policy(**rules: object) -> dict:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "db", "namespace": "shop"},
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
    assert [escape["container"] for escape in find_project_escapes(cluster, cluster.pods)] == expected
