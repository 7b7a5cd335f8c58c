"""The examples in Cilium's documentation, with names of our own, decide here what is written there."""

from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest

from tests.unit.npc.policy.cilium_manifests import CLIENT, PODS, SERVER, SPACES, manifest, ports
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import Protocol
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.policy.requests import HttpRequest, TlsConnection

READ = HttpRequest("GET", "/public")
ADDRESSES = {"api.hub.example": "198.51.100.1", "help.hub.example": "198.51.100.2", "other.example": "198.51.100.3"}
DNS = {
    "toEndpoints": [{"matchLabels": {"app": "other"}}],
    "toPorts": [{"ports": [{"port": "53", "protocol": "ANY"}], "rules": {"dns": [{"matchPattern": "*"}]}}],
}
Case = tuple[str, str, int, HttpRequest | TlsConnection | None, bool]


def http(*rules: dict[str, Any]) -> dict[str, Any]:
    """Return an ingress rule that opens port 80 to the client for some requests."""
    return {"ingress": [{**CLIENT, "toPorts": ports("80", rules={"http": list(rules)})}]}


def names(*listed: dict[str, str], **more: Any) -> dict[str, Any]:
    """Return egress rules for DNS and for some names."""
    return {"egress": [DNS, {"toFQDNs": list(listed), **more}]}


EXAMPLES: dict[str, tuple[dict[str, Any], list[Case]]] = {
    "one page may be read": (
        http({"method": "GET", "path": "/public"}),
        [
            ("client", "server", 80, READ, True),
            ("client", "server", 80, HttpRequest("GET", "/private"), False),
            ("client", "server", 80, HttpRequest("POST", "/public"), False),
            ("other", "server", 80, READ, False),
        ],
    ),
    "one call of an API, and not the one that does harm": (
        http({"method": "POST", "path": "/v1/ask-to-land"}),
        [
            ("client", "server", 80, HttpRequest("POST", "/v1/ask-to-land"), True),
            ("client", "server", 80, HttpRequest("PUT", "/v1/vent"), False),
            ("other", "server", 80, HttpRequest("POST", "/v1/ask-to-land"), False),
        ],
    ),
    "one name": (
        names({"matchName": "api.hub.example"}),
        [("server", "api.hub.example", 443, None, True), ("server", "help.hub.example", 443, None, False)],
    ),
    "all names of a site": (
        names({"matchPattern": "*.hub.example"}),
        [
            ("server", "api.hub.example", 443, None, True),
            ("server", "help.hub.example", 443, None, True),
            ("server", "other.example", 443, None, False),
        ],
    ),
    "all names of a site, by TLS alone": (
        names({"matchPattern": "*.hub.example"}, toPorts=ports("443")),
        [("server", "help.hub.example", 443, None, True), ("server", "help.hub.example", 80, None, False)],
    ),
    "one name, as TLS tells it": (
        names({"matchName": "api.hub.example"}, toPorts=ports("443", serverNames=["api.hub.example"])),
        [
            ("server", "api.hub.example", 443, TlsConnection("api.hub.example"), True),
            ("server", "api.hub.example", 443, TlsConnection("other.example"), False),
            ("server", "other.example", 443, TlsConnection("api.hub.example"), False),
        ],
    ),
}


@pytest.mark.parametrize("example", EXAMPLES)
def test_example_matches_its_documentation(example: str) -> None:
    spec, cases = EXAMPLES[example]
    value = parse_manifest(manifest(**{"endpointSelector": SERVER, **spec}))
    policies = PolicyIndex(
        replace(
            build_snapshot([*PODS.values(), *SPACES, value]),
            addresses_by_domain={
                "api.hub.example": frozenset([ip_address(ADDRESSES["api.hub.example"])]),
                "?.hub.example": frozenset(
                    ip_address(ADDRESSES[name]) for name in ("api.hub.example", "help.hub.example")
                ),
            },
        )
    )
    for source, destination, port, asked, is_allowed in cases:
        address = ADDRESSES.get(destination)
        end = pod_to_endpoint(PODS[destination], 4) if address is None else ConnectionEndpoint(ip_address(address))
        verdict = evaluate(policies, PodConnection(pod_to_endpoint(PODS[source], 4), end, Protocol.TCP, port, asked))
        assert verdict.is_allowed is is_allowed, (source, destination, port, asked)
