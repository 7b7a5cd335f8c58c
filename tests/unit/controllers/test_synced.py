"""A restarted router waits for the gossip of its peers, but not forever."""

import pytest
import trio

from weave.controllers.synced import CATCH_UP_S, SYNC_TIMEOUT_S, InitialGossipSync
from weave.model.names import PeerName

ME, OTHER = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")


async def test_a_router_without_peers_is_synced_at_once() -> None:
    assert InitialGossipSync(ME, expects_peers=False).is_finished()


@pytest.mark.parametrize(
    ("connects_at", "reachable", "synced_at"),
    [
        (3.0, {ME, OTHER}, 3.0 + CATCH_UP_S),
        (SYNC_TIMEOUT_S - CATCH_UP_S / 2, {ME, OTHER}, SYNC_TIMEOUT_S),
        (3.0, {ME}, SYNC_TIMEOUT_S),
    ],
    ids=["peer connects", "peer connects late", "no peer"],
)
async def test_time_of_the_sync(
    connects_at: float,
    reachable: set[PeerName],
    synced_at: float,
    nursery: trio.Nursery,
    autojump_clock: trio.abc.Clock,
) -> None:
    synced = InitialGossipSync(ME, expects_peers=True)
    await nursery.start(synced.run)
    await trio.sleep(connects_at)
    synced.set_reachable_peers(frozenset(reachable))
    assert not synced.is_finished()
    await synced.wait()
    assert trio.current_time() == synced_at


@pytest.mark.parametrize(("returns_at", "expected_s"), [(3.0, 3.0 + CATCH_UP_S), (60.0, SYNC_TIMEOUT_S)])
async def test_a_host_that_reconnects_late_delays_the_sync_up_to_the_timeout(autojump_clock, returns_at, expected_s):
    synced = InitialGossipSync(ME, expects_peers=True, is_missing_hosts=lambda: trio.current_time() < returns_at)
    synced.mark_peer_connected()
    await synced.run()
    assert trio.current_time() == pytest.approx(expected_s, abs=0.2)


@pytest.mark.parametrize(("exchange_s", "expected_s"), [(4.0, 4.0), (60.0, SYNC_TIMEOUT_S)])
async def test_a_slow_exchange_delays_the_sync_up_to_the_timeout(autojump_clock, exchange_s, expected_s):
    synced = InitialGossipSync(ME, expects_peers=True, is_exchanging=lambda: trio.current_time() < exchange_s)
    synced.mark_peer_connected()
    await synced.run()
    assert trio.current_time() == pytest.approx(expected_s, abs=0.2)
