"""`RequestAddress` does not wait for the disk, and a crash at any point of a start assigns no IP twice."""

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from copy import deepcopy
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from store import MemoryStore
from store.memory import MemoryDisk
from tests.unit.controllers.host import FakeHost, FakeKernel, fake_router
from tests.unit.runtimes.docker.driver_host import POOL, FakeEngine, call, made
from weave.controllers.containers.records import attachment_copies
from weave.runtimes.docker.client.engine import JoiningContainer
from weave.runtimes.docker.driver.network import DockerDriver

FIRST, SECOND = "a" * 64, "b" * 64


class StartingEngine(FakeEngine):
    """Docker while it starts containers whose ids are those of their endpoints. It repeats a call that got no reply."""

    def __init__(self) -> None:
        super().__init__()
        self.addresses: dict[str, str] = {}
        self.replies: dict[tuple[str, str], Mapping[str, object]] = {}

    async def find_container_by_endpoint(self, network: str, endpoint: str) -> JoiningContainer:
        joining = await super().find_container_by_endpoint(network, endpoint)
        return replace(joining, container_id=endpoint, name=endpoint[0], mac="", addresses=(self.addresses[endpoint],))

    async def start(self, driver: DockerDriver, endpoint: str, call_count: int = 3) -> None:
        """Send the first calls of a start, until one fails."""
        methods = ("IpamDriver.RequestAddress", "NetworkDriver.CreateEndpoint", "NetworkDriver.Join")
        for method in methods[:call_count]:
            if (endpoint, method) not in self.replies:
                self.replies[endpoint, method] = await call(
                    driver,
                    method,
                    PoolID=POOL,
                    NetworkID="n",
                    EndpointID=endpoint,
                    Interface={"Address": self.addresses.get(endpoint)},
                    SandboxKey=f"/{endpoint[:9]}",
                )
            reply = self.replies[endpoint, method]
            if "Err" in reply or "Error" in reply:
                return
            self.addresses.setdefault(endpoint, str(reply.get("Address")))
            await trio.lowlevel.checkpoint()

    def list_started(self) -> list[str]:
        return [endpoint for (endpoint, _), reply in self.replies.items() if "InterfaceName" in reply]


class CrashState(NamedTuple):
    """What outlives a router."""

    disk: MemoryDisk
    kernel: FakeKernel
    engine: StartingEngine
    runtime_files: dict[Path, bytes]


@asynccontextmanager
async def run_router(
    store: MemoryStore, kernel: FakeKernel, directory: Path, engine: FakeEngine
) -> AsyncIterator[tuple[FakeHost, DockerDriver]]:
    copies = attachment_copies(directory / "weave.sock")
    async with fake_router(store, kernel, copies) as home, trio.open_nursery() as nursery:
        driver = made(home, engine)
        await nursery.start(driver.run)
        await wait_all_tasks_blocked()
        yield home, driver
        nursery.cancel_scope.cancel()


async def test_only_join_waits_for_the_disk(tmp_path: Path, autojump_clock: MockClock) -> None:
    store, engine = MemoryStore(), StartingEngine()
    async with run_router(store, FakeKernel(), tmp_path, engine) as (_, driver):
        store.auto_sync = False
        with trio.move_on_after(5):
            await engine.start(driver, FIRST)
        assert [method for _, method in engine.replies] == ["IpamDriver.RequestAddress", "NetworkDriver.CreateEndpoint"]


async def record_crash_states(directory: Path) -> list[CrashState]:
    """Start a container on a slow disk, and copy what a crash would leave after each step that changes it."""
    store, kernel, engine = MemoryStore(), FakeKernel(), StartingEngine()
    states: dict[object, CrashState] = {}

    class Recorder(trio.abc.Instrument):
        def after_task_step(self, _task: trio.lowlevel.Task) -> None:
            files = {path.relative_to(directory): path.read_bytes() for path in directory.rglob("*") if path.is_file()}
            key = repr((vars(store.disk), kernel.inside, engine.replies, files))
            if key not in states:
                states[key] = deepcopy(CrashState(store.disk, kernel, engine, files))

    async def sync_slowly() -> None:
        while True:
            await trio.sleep(0.01)
            store.sync()

    async with run_router(store, kernel, directory, engine) as (_, driver), trio.open_nursery() as nursery:
        store.auto_sync = False
        nursery.start_soon(sync_slowly)
        trio.lowlevel.add_instrument(recorder := Recorder())
        await engine.start(driver, FIRST)
        await trio.sleep(0.05)
        trio.lowlevel.remove_instrument(recorder)
        store.auto_sync = True
        nursery.cancel_scope.cancel()
    return list(states.values())


@pytest.mark.parametrize("order", [(FIRST, SECOND), (SECOND, FIRST)], ids=["resumed first", "overtaken"])
async def test_a_crash_at_any_point_of_a_start_assigns_no_ip_twice(
    order: tuple[str, str], tmp_path: Path, autojump_clock: MockClock
) -> None:
    states = await record_crash_states(tmp_path)
    assert {len(state.engine.replies) for state in states} == {0, 1, 2, 3}
    for number, (disk, kernel, engine, files) in enumerate(states):
        directory = tmp_path / str(number)
        directory.mkdir()
        for path, content in files.items():
            (directory / path).parent.mkdir(parents=True, exist_ok=True)
            (directory / path).write_bytes(content)
        disk.crash()
        async with run_router(MemoryStore(disk), kernel, directory, engine) as (home, driver):
            for call_count, endpoint in product((1, 3), order):
                await engine.start(driver, endpoint, call_count)
            allocated = {str(address) for addresses in home.service.owned().values() for address in addresses}
        started_ips = [engine.addresses[endpoint] for endpoint in engine.list_started()]
        assert 0 < len(started_ips) == len(set(started_ips)), engine.replies
        assert allocated >= set(started_ips)
    assert any(state.engine.addresses[FIRST] == state.engine.addresses[SECOND] for state in states), "none was lost"
