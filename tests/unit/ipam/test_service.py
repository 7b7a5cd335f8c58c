"""The shell: nothing leaves before it is durable, much shares one commit, cancelling leaves nothing behind."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from ipaddress import ip_address, ip_interface, ip_network
from random import Random

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from store.changes import Change
from tests.unit.ipam.cluster import peer
from weave.errors import DiskFull, EnvironmentFailure, LocalError
from weave.ipam.bootstrap.modes import InitMode, SeedMode
from weave.ipam.errors import AddressNotHeld, AddressTaken
from weave.ipam.service import FULL_RETRY_S, IpamService
from weave.model.names import PeerName

RANGE = ip_network("10.32.0.0/24")
SMALL = ip_network("10.32.0.8/29")


class CountingStore(MemoryStore):
    def __init__(self, *, auto_sync: bool = True) -> None:
        super().__init__(auto_sync=auto_sync)
        self.commits = 0

    async def commit(self, changes: Sequence[Change]) -> None:
        self.commits += 1
        await super().commit(changes)


@dataclass
class Rig:
    service: IpamService
    store: CountingStore
    published: dict[bytes, bytes] = field(default_factory=dict)
    sent: list[tuple[PeerName, bytes]] = field(default_factory=list)


@asynccontextmanager
async def running(init: InitMode | None = None, store: CountingStore | None = None) -> AsyncIterator[Rig]:
    store = store or CountingStore()

    def publish(key: bytes, value: bytes | None) -> None:
        rig.published.pop(key, None)
        if value is not None:
            rig.published[key] = value

    service = IpamService(
        me=peer(1),
        range_=RANGE,
        default_subnet=None,
        init=init or SeedMode((peer(1),)),
        store=store,
        publish=publish,
        send=lambda name, payload: rig.sent.append((name, payload)),
        rng=Random(1),
    )
    rig = Rig(service, store)
    async with trio.open_nursery() as nursery:
        await nursery.start(service.run)
        yield rig
        nursery.cancel_scope.cancel()


async def test_allocate_claim_lookup_release(autojump_clock: MockClock) -> None:
    async with running() as rig:
        service = rig.service
        await service.prime()
        assert await service.allocate("c") == ip_interface("10.32.0.1/24")
        assert await service.allocate("c", SMALL) == ip_interface("10.32.0.9/29")
        await service.claim("d", ip_interface("10.32.0.77/24"))
        assert service.lookup("c", SMALL) == [ip_interface("10.32.0.9/29")]
        assert service.owned() == {
            "c": [ip_interface("10.32.0.1/24"), ip_interface("10.32.0.9/29")],
            "d": [ip_interface("10.32.0.77/24")],
        }
        await service.release("c", ip_address("10.32.0.1"))
        await service.release("c")
        assert service.lookup("c") == []
        assert service.view().active == 1


async def test_errors_of_the_core_are_raised(autojump_clock: MockClock) -> None:
    async with running() as rig:
        await rig.service.claim("c", ip_interface("10.32.0.7/24"))
        with pytest.raises(AddressTaken, match="in use by c"):
            await rig.service.claim("d", ip_interface("10.32.0.7/24"))
        with pytest.raises(AddressNotHeld):
            await rig.service.release("d", ip_address("10.32.0.7"))
        with pytest.raises(LocalError, match="does not lie in the range"):
            await rig.service.allocate("c", ip_network("192.0.2.0/24"))
        with pytest.raises(LocalError, match="this peer itself"):
            await rig.service.take_over_ranges(peer(1))


async def test_answer_waits_for_the_disk(autojump_clock: MockClock) -> None:
    store = CountingStore(auto_sync=False)
    async with running(store=store) as rig, trio.open_nursery() as nursery:
        await trio.sleep(1)
        store.sync()
        got: list[object] = []

        async def ask() -> None:
            got.append(await rig.service.allocate("c"))

        nursery.start_soon(ask)
        await trio.sleep(10)
        assert got == []
        store.sync()
        await trio.sleep(0.1)
        assert got == [ip_interface("10.32.0.1/24")]


async def test_nothing_is_published_before_it_is_durable(autojump_clock: MockClock) -> None:
    store = CountingStore(auto_sync=False)
    async with running(store=store) as rig:
        await trio.sleep(1)
        assert rig.published == {}
        store.sync()
        await trio.sleep(0.1)
        assert set(rig.published) == {b"free4", b"seed4"}


async def test_many_requests_share_a_commit(autojump_clock: MockClock) -> None:
    async with running() as rig:
        await rig.service.prime()
        before = rig.store.commits
        async with trio.open_nursery() as nursery:
            for number in range(100):
                nursery.start_soon(rig.service.allocate, f"c{number}")
        assert rig.service.view().active == 100
        assert rig.store.commits - before <= 3


async def test_cancelled_request_is_forgotten(autojump_clock: MockClock) -> None:
    async with running(SeedMode((peer(2),))) as rig:
        with trio.move_on_after(3):
            await rig.service.allocate("c")
        assert rig.service.view().pending_allocates == ()
        assert rig.service.view().active == 0


async def test_request_after_the_shutdown_fails_at_once(autojump_clock: MockClock) -> None:
    async with running() as rig:
        await rig.service.allocate("c")
    with trio.fail_after(1), pytest.raises(EnvironmentFailure, match="has stopped"):
        await rig.service.release("c")
    assert rig.service.lookup("c")


async def test_allocation_survives_a_cancelled_caller(autojump_clock: MockClock) -> None:
    store = CountingStore(auto_sync=False)
    async with running(store=store) as rig:
        await trio.sleep(1)
        store.sync()
        reserved = rig.service.reserve("c")
        with trio.move_on_after(1):
            await reserved.settled()
        reserved.abandon()
        store.sync()
        with trio.fail_after(1):
            assert await reserved.settled() == reserved.decided == ip_interface("10.32.0.1/24")
            assert await reserved.settled() == reserved.decided
        assert rig.service.lookup("c") == [reserved.decided]


async def test_abandoned_pending_request_is_dropped(autojump_clock: MockClock) -> None:
    async with running(SeedMode((peer(2),))) as rig:
        reserved = rig.service.reserve("c")
        assert rig.service.view().pending_allocates != ()
        reserved.abandon()
        assert rig.service.view().pending_allocates == ()
        for _ in range(2):
            with trio.fail_after(1), pytest.raises(EnvironmentFailure, match="was cancelled"):
                await reserved.settled()


async def test_restart_finds_what_was_acknowledged(autojump_clock: MockClock) -> None:
    store = CountingStore()
    async with running(store=store) as rig:
        await rig.service.allocate("c")
    async with running(store=store) as rig:
        assert rig.service.lookup("c") == [ip_interface("10.32.0.1/24")]
        assert await rig.service.allocate("c") == ip_interface("10.32.0.1/24")
        rig.service.assume_standalone()
        assert await rig.service.allocate("d") == ip_interface("10.32.0.2/24")


async def test_failing_disk_fails_callers_and_the_service(autojump_clock: MockClock) -> None:
    refused: list[Exception] = []

    async def ask(rig: Rig) -> None:
        try:
            await rig.service.allocate("c")
        except EnvironmentFailure as exc:
            refused.append(exc)

    async def work() -> None:
        async with running() as rig, trio.open_nursery() as nursery:
            await rig.service.prime()
            rig.store.fail("disk full")
            nursery.start_soon(ask, rig)
            await trio.sleep(1)

    with pytest.raises(ExceptionGroup) as group:
        await work()
    assert group.group_contains(EnvironmentFailure, match="disk full")
    assert "disk full" in str(refused[0])


async def test_events_before_the_start_are_kept(autojump_clock: MockClock) -> None:
    store = CountingStore()
    service = IpamService(
        me=peer(1),
        range_=RANGE,
        default_subnet=None,
        init=SeedMode((peer(1), peer(2))),
        store=store,
        publish=lambda _key, _value: None,
        send=lambda _peer, _payload: None,
    )
    service.peers_changed(frozenset({peer(2)}), {peer(2): "h2"})
    with pytest.raises(EnvironmentFailure, match="not started"):
        await service.allocate("c")
    async with trio.open_nursery() as nursery:
        await nursery.start(service.run)
        assert [owner.nickname for owner in service.view().owners] == ["", "h2"]
        nursery.cancel_scope.cancel()


async def test_timers_advance_the_core(autojump_clock: MockClock) -> None:
    """A search asks again and again while nothing else happens."""
    async with running(SeedMode((peer(2),))) as rig:
        rig.service.peers_changed(frozenset({peer(2)}), {})
        with trio.move_on_after(20):
            await rig.service.allocate("c")
        assert 3 < len(rig.sent) < 10


async def test_state_of_another_range_ends_the_start(autojump_clock: MockClock) -> None:
    store = CountingStore()
    async with running(store=store) as rig:
        await rig.service.prime()
    service = IpamService(
        me=peer(1),
        range_=ip_network("10.40.0.0/16"),
        default_subnet=None,
        init=SeedMode((peer(1),)),
        store=store,
        publish=lambda _key, _value: None,
        send=lambda _peer, _payload: None,
    )
    with pytest.raises(LocalError, match="weave reset"):
        await service.run()


class FillingStore(CountingStore):
    """A store whose disk may be full."""

    is_full = False

    async def commit(self, changes: Sequence[Change]) -> None:
        if self.is_full:
            await trio.lowlevel.checkpoint()
            raise DiskFull("the disk is full")
        await super().commit(changes)


async def test_a_full_disk_fails_only_requests_that_need_it(autojump_clock: MockClock) -> None:
    store = FillingStore()
    async with running(store=store) as rig:
        service = rig.service
        before = await service.allocate("old")
        store.is_full = True
        for _ in range(3):
            with pytest.raises(DiskFull):
                await service.allocate("new")
        with pytest.raises(DiskFull):
            await service.claim("new", ip_interface("10.32.0.77/24"))
        with pytest.raises(DiskFull):
            await service.release("old")
        assert await service.allocate("old") == before
        assert service.owned() == {"old": [before]}
        store.is_full = False
        await trio.sleep(2 * FULL_RETRY_S)
        assert await service.allocate("new") != before
        assert len(await store.read("ipam.used")) == 2


async def test_requests_that_come_while_the_disk_fills_up_all_fail(autojump_clock: MockClock) -> None:
    store = FillingStore()
    async with running(store=store) as rig, trio.open_nursery() as nursery:
        await rig.service.prime()
        store.is_full = True
        failed: list[int] = []

        async def ask(number: int) -> None:
            with pytest.raises(DiskFull):
                await rig.service.allocate(f"c{number}")
            failed.append(number)

        for number in range(5):
            nursery.start_soon(ask, number)
            await trio.lowlevel.checkpoint()
        await trio.sleep(0.1)
        assert sorted(failed) == list(range(5))
        assert rig.service.owned() == {}
        store.is_full = False
        await trio.sleep(2 * FULL_RETRY_S)
        assert await store.read("ipam.used") == {}
