"""The cache follows Docker's events with few requests, and one blocked container delays no other."""

from collections import Counter
from typing import Any

import trio
from trio.testing import MockClock

from tests.unit.runtimes.docker.cached import cache_of, send, watching
from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.engine import NoSuchObject
from weave.runtimes.docker.client.events import ContainerEvent
from weave.runtimes.docker.containers.cache import RETRY_S
from weave.runtimes.docker.containers.container import DockerContainer
from weave.system.concurrency import poll_until


class Engine:
    """Docker with containers whose ids are their names."""

    def __init__(self, **states: str) -> None:
        self.states = states
        self.locked: set[str] = set()
        self.broken: set[str] = set()
        self.requests = Counter[str]()
        self.list_delays_s: list[float] = []

    async def call(self, *_segments: str, **_options: object) -> list[dict[str, Any]]:
        self.requests["list"] += 1
        entries = [{"Id": name, "Names": [f"/{name}"], "State": state} for name, state in self.states.items()]
        await trio.sleep(self.list_delays_s.pop() if self.list_delays_s else 0)
        return entries

    async def inspect(self, _kind: str, name: str, *_segments: str, **_options: object) -> dict[str, Any]:
        self.requests["inspect"] += 1
        await poll_until(lambda: name not in self.locked, 0.01)
        if name in self.broken:
            raise EnvironmentFailure(f"the layer of {name} is missing")
        if name not in self.states:
            raise NoSuchObject(name)
        return {"Id": name, "Name": f"/{name}", "State": {"Pid": 7 if self.states[name] == "running" else 0}}


async def test_reads_cost_no_request_and_a_burst_costs_one_list(autojump_clock: MockClock) -> None:
    engine = Engine(**dict.fromkeys("abc", "exited"))
    async with watching(cache := cache_of(engine)):
        engine.requests.clear()
        await cache.read()
        for name in "abc":
            engine.states[name] = "running"
            cache.handle_event(ContainerEvent("network-connect", name))
            cache.handle_event(ContainerEvent("start", name))
        await trio.sleep(1)
        assert [container.inspection.pid for container in await cache.read()] == [7, 7, 7]
        assert engine.requests == {"list": 1, "inspect": 3}


async def test_a_read_after_an_event_does_not_wait_for_the_debounce(autojump_clock: MockClock) -> None:
    engine = Engine(web="running")
    async with watching(cache := cache_of(engine)):
        engine.states["web"] = "exited"
        cache.handle_event(ContainerEvent("die", "web"))
        assert [container.state for container in await cache.read()] == ["exited"]


async def test_a_change_that_docker_lists_only_after_its_event_is_not_missed(autojump_clock: MockClock) -> None:
    engine = Engine(web="running")
    async with watching(cache := cache_of(engine)):
        engine.locked = {"web"}
        await send(cache, "pause", "web")
        await cache.read()
        engine.states["web"], engine.locked = "paused", set()
        await trio.sleep(1)
        assert cache.containers["web"].state == "paused"


async def test_a_slow_list_does_not_replace_a_newer_list(autojump_clock: MockClock) -> None:
    engine = Engine(web="running")
    cache, engine.list_delays_s = cache_of(engine), [0, 2]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(cache.refresh)
        await trio.sleep(1)
        engine.states["web"] = "exited"
        await cache.refresh()
    assert cache.containers["web"].state == "exited"


async def test_a_blocked_or_broken_container_delays_no_other_and_is_retried(autojump_clock: MockClock) -> None:
    engine, started = Engine(**dict.fromkeys(("blocked", "broken", "web"), "running"), stopped="exited"), []
    engine.locked, engine.broken = {"blocked"}, {"broken"}

    async def record(container: DockerContainer) -> None:
        started.append(container.name)

    cache = cache_of(engine)
    cache.on_started.subscribe(record)
    async with watching(cache):
        assert (started, "the layer of broken is missing" in str(cache.reconciler.error)) == (["web"], True)
        engine.locked, engine.broken = set(), set()
        await trio.sleep(2 * RETRY_S)
        assert (sorted(started), cache.reconciler.error) == (["blocked", "broken", "web"], None)
