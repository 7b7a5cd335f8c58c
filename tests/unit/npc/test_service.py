"""The controller's interfaces: the router that it watches, and its status."""

import json
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.unit.npc.containers import compose
from tests.unit.npc.idle_controller import controller, endpoint, endpoints_response
from weave.api.client import Client, Refused
from weave.cli.policy.controller import restore_containers
from weave.model.containers.labels import MAX_VALUE_CHARACTERS, POD_NAME, POD_NAMESPACE
from weave.model.containers.policy_labels import ALLOW_LABEL, encode_policy_labels
from weave.npc.controller import PolicyController
from weave.npc.endpoints import EndpointStore, NetworkEndpoint
from weave.npc.metrics import render_metrics
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.router_watch import RouterEndpointWatcher
from weave.npc.status import serve_unix

DEADLINE_S = 10.0
Answers = Callable[[str], tuple[int, object]]


@asynccontextmanager
async def fake_router(path: Path, answers: Answers) -> AsyncIterator[None]:
    """Answer every request on a unix socket with what `answers` says of its path."""

    async def serve(stream: trio.SocketStream) -> None:
        request = (await stream.receive_some()).decode()
        status, value = answers(request.split(" ")[1])
        body = json.dumps(value).encode()
        await stream.send_all(b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body))

    listener = trio.socket.socket(trio.socket.AF_UNIX)
    await listener.bind(str(path))
    listener.listen()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, [trio.SocketListener(listener)])
        yield
        nursery.cancel_scope.cancel()
    await trio.Path(path).unlink()


async def until(holds: Callable[[], object]) -> None:
    with trio.fail_after(DEADLINE_S):
        while not holds():  # noqa: ASYNC110 - what it waits for has no event
            await trio.sleep(0.01)


@pytest.mark.slow
async def test_the_router_is_followed_through_its_absence(tmp_path: Path) -> None:
    asked: list[str] = []

    def answers(path: str) -> tuple[int, object]:
        if path == "/dns-address":
            return 404, {}
        asked.append(path)
        number = min(len(asked), 2)
        return 200, endpoints_response(generation=number, revision=number, endpoints=[endpoint(f"10.32.0.{number}")])

    endpoint_store = EndpointStore()
    watch = RouterEndpointWatcher(tmp_path / "s", endpoint_store, lambda: None)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        await until(lambda: "cannot connect to the router" in watch.error)
        async with fake_router(tmp_path / "s", answers):
            await until(
                lambda: (
                    [one.addresses for one in endpoint_store.endpoints(trio.current_time())]
                    == [(ip_address("10.32.0.2"),)]
                )
            )
            await until(lambda: len(asked) >= 3)
            assert not watch.error
            assert not watch.router_serves_dns
        await until(lambda: watch.error)
        assert len(endpoint_store.endpoints(trio.current_time())) == 1
        nursery.cancel_scope.cancel()
    assert asked[:3] == ["/endpoints", "/endpoints?after=1&since=1", "/endpoints?after=2&since=2"]


async def test_the_endpoints_of_other_clusters_are_kept_until_the_router_lists_them_again(tmp_path: Path) -> None:
    db = {"cluster": "east", "addresses": ["10.48.0.1"], "labels": {}, "host": False}
    responses = [
        {"joined_generation": 1, "joined_endpoints": [db]},
        {"joined_generation": 1},
        {"joined_generation": 2, "joined_endpoints": [db, db]},
    ]
    store, asked = EndpointStore(), list[tuple[str, int]]()

    def answers(path: str) -> tuple[int, object]:
        if path == "/dns-address":
            return 404, {}
        asked.append((path.partition("after=1")[2].removesuffix("&since=1"), len(store.joined_cluster_endpoints)))
        return 200, endpoints_response(**(responses.pop(0) if responses else {}))

    async with trio.open_nursery() as nursery:
        async with fake_router(tmp_path / "s", answers):
            nursery.start_soon(RouterEndpointWatcher(tmp_path / "s", store, lambda: None).run)
            await until(lambda: len(asked) >= 5)
        nursery.cancel_scope.cancel()
    assert asked[:5] == [("", 0), ("&joined_after=1", 1), ("&joined_after=1", 1), ("&joined_after=2", 2), ("", 0)]


@pytest.mark.parametrize(("status", "value"), [(404, {}), (200, {"what": 1}), (200, [])])
async def test_invalid_router_response_is_an_error(tmp_path: Path, status: int, value: object) -> None:
    watch = RouterEndpointWatcher(tmp_path / "s", EndpointStore(), lambda: None)
    async with fake_router(tmp_path / "s", lambda _: (status, value)), trio.open_nursery() as nursery:
        nursery.start_soon(watch.run)
        await until(lambda: "version" in watch.error)
        nursery.cancel_scope.cancel()


def test_metrics_keep_the_names_of_weave_net_and_of_older_versions(tmp_path: Path) -> None:
    made = controller(tmp_path)
    made.enforcer.update_counters.failed_updates = 3
    made.denied_packets_by_port["tcp", "80"] = 2
    lines = render_metrics(made, {}).splitlines()
    assert "weavenpc_policy_enforcement_errors 3.0" in lines
    assert "weavenpc_policy_enforcement_errors_total 3.0" in lines
    assert 'weavenpc_blocked_connections_total{dport="80",protocol="tcp"} 2.0' in lines


def test_lost_dns_replies_and_rejected_ips_have_metrics(tmp_path: Path) -> None:
    made = controller(tmp_path)
    made.domain_learner.socket_overflow_count = 2
    made.domain_learner.address_cache.ips_rejected_by_limit_count = 3
    lines = render_metrics(made, {}).splitlines()
    assert {"weavenpc_dns_socket_overflows_total 2.0", "weavenpc_domain_ips_rejected_total 3.0"} <= set(lines)


def asking(made: PolicyController, path: Path, *questions: Mapping[str, Any]) -> list[Any]:
    """Return the responses to requests on the status socket; for an error, its status code."""

    def ask(question: Mapping[str, Any]) -> object:
        try:
            return Client(path).request_json("GET", *question["words"], query=question.get("query"))
        except Refused as exc:
            return exc.status

    async def main() -> list[object]:
        async with trio.open_nursery() as nursery:
            await nursery.start(partial(serve_unix, made, path))
            found = [await trio.to_thread.run_sync(ask, question) for question in questions]
            nursery.cancel_scope.cancel()
        return found

    return trio.run(main)


def test_status_socket_serves_status_and_is_removed_on_exit(tmp_path: Path) -> None:
    path = tmp_path / "npc.sock"
    [status] = asking(controller(tmp_path), path, {"words": ["policy", "status"]})
    assert status["policies"] == 2
    assert [problem["object"] for problem in status["problems"]] == ["NetworkPolicy x/odd"]
    assert not path.exists()


def test_the_listing_has_the_policies_of_files_and_of_remote_labels(tmp_path: Path) -> None:
    made = controller(tmp_path)
    labels = compose("shop/db", encode_policy_labels({ALLOW_LABEL: "web:80"}))
    db = NetworkEndpoint("m1", "c", (ip_address("10.32.0.1"),), is_local=False, peer_nickname="h2", peer_name="p2")
    builder = CompilerInputBuilder(PodSource.CONTAINERS)
    made.compiler_input = builder.build(made.policy_store.snapshot, [replace(db, labels=labels)])
    [listing] = asking(made, tmp_path / "npc.sock", {"words": ["policy", "listing"]})
    assert [manifest["kind"] for manifest in listing["manifests"].values()] == ["NetworkPolicy"] * 2
    assert listing["manifests"]["NetworkPolicy x/odd"]["spec"] == {"podSelector": {}, "what": 1}
    assert listing["labels"] == [{"name": "shop/label:db", "host": "h2", "labels": {ALLOW_LABEL: "web:80"}}]


def test_the_state_can_be_evaluated_elsewhere(tmp_path: Path) -> None:
    made = controller(tmp_path)
    made.compiler_input = None
    [state] = asking(made, tmp_path / "npc.sock", {"words": ["policy", "state"]})
    assert build_snapshot([parse_manifest(manifest) for manifest in state["manifests"]]) == made.policy_store.snapshot


@pytest.mark.parametrize(
    "parts",
    [
        {"container": "c" * 255},
        {"container": ""},
        {"peer_nickname": "h" * 255},
        {"container": "c" * 255, "peer_nickname": "h" * 255},
        {"labels": {"weave.local/namespace": "n" * MAX_VALUE_CHARACTERS}},
        {"labels": {"app": "a" * MAX_VALUE_CHARACTERS}},
        {"labels": {POD_NAMESPACE: "x", POD_NAME: "n" * MAX_VALUE_CHARACTERS}},
        {"labels": compose("shop/db", encode_policy_labels({ALLOW_LABEL: "web:80, 10.0.0.0/8"}))},
    ],
)
def test_state_is_parsable_for_any_endpoint(tmp_path: Path, parts: dict[str, Any]) -> None:
    made = controller(tmp_path)
    one = NetworkEndpoint("m1", "c", (ip_address("10.32.0.1"),), is_local=False, peer_nickname="h1", peer_name="p1")
    far = replace(one, **{"mac": "m2", "addresses": (ip_address("10.32.0.2"),), "peer_name": "p2", **parts})
    made.compiler_input = CompilerInputBuilder(PodSource.CONTAINERS).build(made.policy_store.snapshot, [one, far])
    [state] = asking(made, tmp_path / "npc.sock", {"words": ["policy", "state"]})
    parsed = build_snapshot([parse_manifest(manifest) for manifest in state["manifests"]])
    assert restore_containers(parsed, state["containers"]) == made.compiler_input.cluster


@pytest.mark.parametrize(
    "query",
    [
        {},
        {"src": "10.0.0.1"},
        {"src": "10.0.0.1", "dst": "fd00::1"},
        {"src": "10.0.0.1", "dst": "10.0.0.2", "proto": "what"},
        {"src": "10.0.0.1", "dst": "10.0.0.2", "port": "70000"},
    ],
)
def test_invalid_queries_are_rejected(tmp_path: Path, query: dict[str, str]) -> None:
    assert asking(controller(tmp_path), tmp_path / "s", {"words": ["policy", "kernel"], "query": query}) == [400]


def test_kernel_verdict_is_reported_per_direction(tmp_path: Path) -> None:
    [found] = asking(
        controller(tmp_path),
        tmp_path / "s",
        {"words": ["policy", "kernel"], "query": {"src": "10.0.0.1", "dst": "10.0.0.2", "proto": "tcp", "port": "80"}},
    )
    assert found["ingress"] == {
        "here": False,
        "allowed": True,
        "chain": None,
        "rule": "",
        "refused_by": [],
        "http_proxy_error": "",
    }
