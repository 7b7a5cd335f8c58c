"""HTTP requests in the connectivity matrix, and in the diff between two sets of policies."""

from typing import Any

from tests.unit.npc.policy.cilium_manifests import CLIENT, PODS, SPACES, manifest, ports
from weave.npc.explain.allowed_requests import (
    allowed_http_requests_json,
    diff_allowed_http_requests,
    format_allowed_http_requests,
    http_access_changes_text,
    list_allowed_http_requests,
)
from weave.npc.policy.model import ClusterSnapshot, Protocol
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest


def cluster(*patterns: dict[str, str], **more: Any) -> ClusterSnapshot:
    """Return a cluster in which the client may send some requests to the server, or anything if there are none."""
    content = {"rules": {"http": list(patterns)}} if patterns else {}
    return build_snapshot(
        [
            *PODS.values(),
            *SPACES,
            parse_manifest(manifest(ingress=[{**CLIENT, "toPorts": ports("80", **content)}], **more)),
        ]
    )


def test_the_table_names_requests() -> None:
    found = list_allowed_http_requests(cluster({"method": "GET"}, {"path": "/a"}), 4)
    assert format_allowed_http_requests(found) == "    from x/client to x/server tcp/80: GET any path, or any method /a"
    assert format_allowed_http_requests(found, (Protocol.TCP, 80)) == format_allowed_http_requests(found)
    assert not format_allowed_http_requests(found, (Protocol.TCP, 81))
    assert allowed_http_requests_json(found) == [
        {"from": "x/client", "to": "x/server", "port": 80, "requests": ["GET any path", "any method /a"]}
    ]
    assert not list_allowed_http_requests(cluster(), 4)


def test_the_difference_names_requests() -> None:
    read, write = {"method": "GET"}, {"method": "PUT"}
    for before, after, words in (
        ((read,), (read,), ""),
        ((read,), (read, write), "opens   {}PUT any path"),
        ((read,), (), "opens   {}any request"),
        ((read,), (write,), "opens   {}PUT any path\ncloses  {}GET any path"),
        ((), (read,), "limits  {}GET any path"),
    ):
        changes = diff_allowed_http_requests(cluster(*before), cluster(*after), 4)
        assert http_access_changes_text(changes) == words.replace("{}", "x/client → x/server  tcp/80 "), (before, after)


def test_requests_outside_are_those_to_names() -> None:
    rule = {"toFQDNs": [{"matchName": "api.example"}], "toPorts": ports("443", serverNames=["api.example"])}
    [found] = list_allowed_http_requests(cluster(egress=[rule]), 4)
    assert (str(found.source), str(found.destination), found.requests) == (
        "x/server",
        "api.example",
        ("TLS to api.example",),
    )
