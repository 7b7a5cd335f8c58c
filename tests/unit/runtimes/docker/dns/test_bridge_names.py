"""Docker's resolver answers for the names in a client's bridge networks."""

from typing import Any

import pytest
from trio.testing import MockClock

from tests.unit.controllers.host import fake_host
from tests.unit.controllers.networks.host import build_networks
from tests.unit.runtimes.docker.cached import cache_of, send, watching
from weave.runtimes.docker.client.engine import NoSuchObject
from weave.runtimes.docker.client.events import ContainerEvent, parse_event
from weave.runtimes.docker.containers.container import parse_inspection
from weave.runtimes.docker.dns.bridge_names import BridgeNameTracker, select_bridge_names


def describe(name: str, *networks: str) -> dict[str, Any]:
    endpoints = {network: {"Aliases": [name.upper()], "DNSNames": None} for network in networks}
    return {
        "Id": name,
        "Name": f"/{name}-1",
        "Names": [f"/{name}-1"],
        "State": {"Pid": 7},
        "NetworkSettings": {"Networks": endpoints},
    }


@pytest.mark.parametrize(
    ("networks", "names"),
    [
        (["private"], {"db", "db-1"}),
        (["private", "other-weave"], {"db", "db-1"}),
        (["private", "edge"], set()),
        (["edge"], set()),
        (["other-bridge"], set()),
        (["bridge"], set()),
    ],
)
def test_docker_resolves_a_container_that_shares_only_a_bridge_network(networks: list[str], names: set[str]) -> None:
    server = parse_inspection(describe("db", *networks)).names_by_network
    assert select_bridge_names(["private", "edge", "bridge"], ["edge", "other-weave"], [server]) == names


class Engine:
    def __init__(self) -> None:
        self.containers = {"web": describe("web", "private")}

    async def call(self, *_segments: str, **_options: object) -> list[dict[str, Any]]:
        return [*self.containers.values()]

    async def inspect(self, _kind: str, container: str, *_segments: str, **_options: object) -> dict[str, Any]:
        if container not in self.containers:
            raise NoSuchObject(container)
        return self.containers[container]


async def test_a_name_counts_from_creation_to_disconnect_or_removal(autojump_clock: MockClock) -> None:
    engine = Engine()
    async with fake_host() as home, watching(cache := cache_of(engine)):
        BridgeNameTracker(cache, networks := build_networks(home))

        async def has_db_after(event: ContainerEvent) -> bool:
            await send(cache, event.action, event.container)
            return "db" in (networks.dns_interceptor.find_bridge_names.first_result("web") or ())

        assert not await has_db_after(ContainerEvent("create", "web"))
        engine.containers["db"] = describe("db", "private")
        assert await has_db_after(ContainerEvent("create", "db"))
        engine.containers["db"] = describe("db")
        line = b'{"Type": "network", "Action": "disconnect", "Actor": {"ID": "n", "Attributes": {"container": "db"}}}'
        assert not await has_db_after(parse_event(line))
        engine.containers["db"] = describe("db", "private")
        assert await has_db_after(ContainerEvent("network-connect", "db"))
        del engine.containers["db"]
        assert not await has_db_after(ContainerEvent("destroy", "db"))


async def test_a_network_that_docker_lists_after_the_inspection_invalidates_the_names(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    engine, reported = Engine(), []
    async with fake_host() as home:
        BridgeNameTracker(cache := cache_of(engine), networks := build_networks(home))
        interceptor = networks.dns_interceptor
        monkeypatch.setattr(
            type(interceptor),
            "invalidate_container_networks",
            lambda _: reported.append(interceptor.find_bridge_names.first_result("web")),
        )
        await cache.inspect("web")
        for engine.containers["web"] in (describe("web"), describe("web", "private")):
            await cache.read()
        assert reported[-1] == {"web", "web-1"}
