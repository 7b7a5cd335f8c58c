"""Endpoints that travel as changes give the same pods and rules as the complete list."""

import random
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.unit.api.fake import FakeControl
from tests.unit.api.harness import ask_app
from tests.unit.npc.idle_controller import endpoint
from tests.unit.npc.source.updates import policy, upsert
from weave.api.http.http1 import HttpResponse
from weave.api.report import EndpointReport
from weave.controllers.report_rows import MAX_REVISIONS, EndpointHistory
from weave.errors import RemoteError
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE, NAMESPACE
from weave.model.containers.policy_labels import ALLOW_LABEL, encode_policy_labels
from weave.npc import router_watch
from weave.npc.endpoints import HOST, EndpointStore, parse_router_endpoints
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.router_watch import RouterEndpointWatcher
from weave.npc.ruleset.compiler import RulesetCompiler
from weave.npc.source.store import PolicyStore

WEB = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "web"}
LABELS = ({}, {NAMESPACE: "x"}, WEB, {**WEB, **encode_policy_labels({ALLOW_LABEL: "web:80"})})


def random_row(rng: random.Random) -> EndpointReport:
    """Return a row from ranges so small that MACs, IPs, names and nicknames collide."""
    peer = rng.randrange(3)
    return {
        "MAC": f"02:00:00:00:00:{rng.randrange(12):02x}",
        "Addresses": [f"10.32.0.{rng.randrange(1, 20)}/12"],
        "ContainerID": rng.choice(["a", "b", "a@h1", HOST]),
        "Interface": "ethwe",
        "Peer": f"p{peer}",
        "NickName": f"h{min(peer, 1)}",
        "Local": peer == 0,
        "Labels": rng.choice(LABELS),
    }


@dataclass
class Connection:
    """A watcher whose requests reach the router's API."""

    control: FakeControl = field(default_factory=FakeControl)
    watcher: RouterEndpointWatcher = field(
        default_factory=lambda: RouterEndpointWatcher(Path("unused"), EndpointStore(), lambda: None)
    )

    async def request(self, _socket: Path, method: str, path: str) -> HttpResponse:
        response = await ask_app(self.control, method, path, accept="application/json")
        assert response is not None
        return HttpResponse(response.status, response.headers, response.body)

    async def poll(self, rows: list[EndpointReport]) -> Any:
        self.control.the_report["Endpoints"] = rows
        self.control.generation += 1
        response = await self.watcher._long_poll_endpoints()
        self.watcher._store_endpoints_response(response)
        return response


@pytest.fixture
def connection(monkeypatch: pytest.MonkeyPatch) -> Connection:
    made = Connection()
    monkeypatch.setattr(router_watch, "request_router_api", made.request)
    return made


@pytest.mark.parametrize("seed", range(3))
async def test_changes_give_the_same_rules_as_the_complete_list(connection: Connection, seed: int) -> None:
    rng = random.Random(seed)
    policies = PolicyStore()
    policies.apply([upsert(policy())])
    builder, compiler = CompilerInputBuilder(PodSource.CONTAINERS), RulesetCompiler()
    rows: list[EndpointReport] = []
    for step in range(40):
        for _ in range(rng.choice([1, 1, 1, 2, MAX_REVISIONS + 1])):  # other clients see these lists
            rows = [*(row for row in rows if rng.random() > 0.1), random_row(rng)]
            connection.control.endpoint_history.record(rows)
        if rng.random() < 0.1:  # the router restarts between two requests
            connection.control.endpoint_history = EndpointHistory(1000 * (step + 1))
        await connection.poll(rows)
        complete = await ask_app(connection.control, "GET", "/endpoints")
        assert complete is not None
        fresh = EndpointStore()
        fresh.replace_endpoints(parse_router_endpoints(complete.json)[1])
        endpoints = connection.watcher.endpoint_store.endpoints(trio.current_time())
        assert endpoints == fresh.endpoints(0)
        placed = builder.build(policies.snapshot, endpoints)
        expected = CompilerInputBuilder(PodSource.CONTAINERS).build(policies.snapshot, fresh.endpoints(0))
        assert placed == expected
        assert compiler.compile(placed.cluster, placed.local_pods) == RulesetCompiler().compile(
            expected.cluster, expected.local_pods
        )


async def test_only_changes_travel_until_a_request_fails(connection: Connection) -> None:
    first, second, third = (random_row(random.Random(0)) | {"MAC": mac} for mac in "abc")
    await connection.poll([first, second])
    changes = await connection.poll([second, third])
    assert ([row["mac"] for row in changes["changed_endpoints"]], changes["removed_macs"]) == (["c"], ["a"])
    assert "endpoints" not in changes
    connection.watcher._handle_disconnect("lost")
    assert len((await connection.poll([second, third]))["endpoints"]) == 2


def test_changes_that_were_not_requested_are_rejected(connection: Connection) -> None:
    changes = {"generation": 1, "revision": 1, "changed_endpoints": [endpoint("10.32.0.1")], "removed_macs": []}
    with pytest.raises(RemoteError, match="has no endpoints"):
        connection.watcher._store_endpoints_response(changes)
    assert not connection.watcher.endpoint_store.has_received_endpoints
