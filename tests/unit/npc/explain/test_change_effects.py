"""What `try` and `apply` report about a change: newly allowed traffic, and endpoints that `--deny` fails to deny."""

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.npc.flows import end_at, flow, owners_of
from weave.cli.policy.deny_check import verify_deny_assertions
from weave.cli.policy.flow_history import CollectedFlowHistory
from weave.errors import LocalError
from weave.model.addresses import ip_address
from weave.npc.explain.change_effects import newly_allowed_traffic
from weave.npc.explain.connection import connection_verdict_text
from weave.npc.explain.suggestions.suggestion import suggest_policies
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import ClusterSnapshot, Pod, Protocol
from weave.npc.policy.parsing.manifests import add_undeclared_namespaces, build_snapshot, parse_manifest

PODS = {
    name: Pod("default", name, {"app": name}, (ip_address(f"10.32.0.{number}"),))
    for number, name in enumerate(("web", "client", "job"), 1)
}
GET_ONLY = {"http": [{"method": "GET"}]}


def policy(name: str, client: str, port: str = "80", rules: Any = None) -> Any:
    return parse_manifest(
        {
            "apiVersion": "cilium.io/v2",
            "kind": "CiliumNetworkPolicy",
            "metadata": {"name": name},
            "spec": {
                "endpointSelector": {"matchLabels": {"app": "web"}},
                "ingress": [
                    {
                        "fromEndpoints": [{"matchLabels": {"app": client}}],
                        "toPorts": [{"ports": [{"port": port, "protocol": "TCP"}], "rules": rules}],
                    }
                ],
            },
        }
    )


def cluster(*policies: Any) -> ClusterSnapshot:
    return add_undeclared_namespaces(build_snapshot([*PODS.values(), *policies]))


WEB, CLIENT, JOB = (end_at(cluster(), pod.addresses[0]) for pod in PODS.values())
HISTORY = CollectedFlowHistory([flow(CLIENT, WEB), flow(JOB, WEB)], owners_of(cluster()), (), {}, {})


def test_new_ports_and_lifted_http_rules_are_listed() -> None:
    old = policy("old", "client", rules=GET_ONLY)
    assert newly_allowed_traffic(cluster(old), cluster(old, policy("a", "client"), policy("b", "job"))) == [
        {"from": "default/job", "to": "default/web", "opens": "tcp/80"},
        {"from": "default/client", "to": "default/web", "opens": "tcp/80 HTTP: any request"},
    ]


def test_allowing_one_client_keeps_the_http_rule_of_another() -> None:
    flows = [flow(CLIENT, WEB), flow(JOB, WEB, verdict="denied")]
    found = suggest_policies(
        cluster(policy("old", "client", rules=GET_ONLY)), flows, HISTORY.container_by_ip, "default/web"
    )
    assert ([rule.peer_names for rule in found.policies[0].ingress], found.flows_that_would_widen_access) == (
        [("default/job",)],
        flows[:1],
    )


@pytest.mark.parametrize(
    ("word", "others", "reason"),
    [
        ("job", [policy("old", "job")], "default/job .* tcp/80 .allowed by default/cilium:old"),
        ("default/job", [policy("old", "job", "81")], "tcp/81"),
        ("10.32.0.3", [policy("old", "job")], "tcp/80"),
        ("jbo", [], "matches no pod"),
        ("job", [], ""),
        ("10.32.0.3", [], ""),
    ],
)
def test_deny_must_take_effect(word: str, others: Any, reason: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def unknown(*_: str) -> tuple[str, str]:
        raise LocalError("unknown name")

    monkeypatch.setattr("weave.cli.policy.deny_check.expand_services_to_backends", list)
    monkeypatch.setattr("weave.cli.policy.deny_check.resolve_endpoint_addresses", unknown)
    new = policy("new", "client")
    arguments = ([word], cluster(new, *others), replace(cluster(new), pods={}), HISTORY, "default")
    if reason:
        with pytest.raises(LocalError, match=reason):
            verify_deny_assertions(*arguments)
    else:
        verify_deny_assertions(*arguments)


@pytest.mark.parametrize(
    ("client", "words"),
    [
        ("job", "; no rule allows the connection"),
        ("client", "cilium:old allows the connection in rule spec.ingress[0]"),
        ("web", "from a pod to itself is always allowed"),
    ],
)
def test_a_trace_names_the_connection(client: str, words: str) -> None:
    connection = PodConnection(pod_to_endpoint(PODS[client], 4), pod_to_endpoint(PODS["web"], 4), Protocol.TCP, 80)
    assert words in (connection_verdict_text(PolicyIndex(cluster(policy("old", "client"))), connection))
