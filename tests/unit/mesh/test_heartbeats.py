"""A peer with many neighbours speaks to a few of them at a time, to each in its turn."""

import pytest

from tests.unit.mesh.fixtures import Peer, Wiring
from weave.mesh import limits
from weave.mesh.messages import Heartbeat

FULL_TURN_S = limits.HEARTBEAT_ROUNDS * limits.HEARTBEAT_INTERVAL_S


def star(leaves: int) -> tuple[Wiring, Peer, list[Peer]]:
    """Return an idle peer with this many neighbours, which have no other links."""
    wiring = Wiring()
    hub, *others = [wiring.add(number) for number in range(1, leaves + 2)]
    for other in others:
        wiring.connect(hub, other)
    wiring.run(FULL_TURN_S)
    for peer in (hub, *others):
        peer.sent.clear()
        peer.spoke.clear()
    return wiring, hub, others


@pytest.mark.slow
@pytest.mark.parametrize("leaves", [3, 30, pytest.param(100, marks=pytest.mark.exhaustive)])
def test_every_neighbour_gets_a_heartbeat(leaves: int) -> None:
    wiring, hub, others = star(leaves)
    wiring.run(FULL_TURN_S)
    assert len(hub.spoke) == leaves
    assert all(other.spoke for other in others)


@pytest.mark.slow
def test_idle_peer_with_many_neighbours_sends_one_batch_per_interval() -> None:
    wiring, hub, _ = star(30)
    wiring.run(FULL_TURN_S)
    batch_sizes = []
    for _ in range(2 * limits.HEARTBEAT_ROUNDS):
        hub.sent.clear()
        wiring.run(limits.HEARTBEAT_INTERVAL_S)
        assert all(isinstance(message, Heartbeat) for message in hub.sent)
        batch_sizes.append(len(hub.sent))
    assert [size for size in batch_sizes if size] == [30, 30]


def test_few_neighbours_get_heartbeats_before_the_host_timeout() -> None:
    wiring, hub, others = star(limits.FEW_CONNECTIONS)
    for _ in range(4):
        hub.spoke.clear()
        wiring.run(limits.HOST_DEAD_AFTER_S)
        assert len(hub.spoke) == len(others)


def test_a_wan_neighbour_in_sync_gets_one_heartbeat_per_idle_interval() -> None:
    wiring, hub, (remote, local) = star(2)
    hub.core.set_wan_neighbours(frozenset({remote.me.name}))
    wiring.run(limits.IDLE_HEARTBEAT_INTERVAL_S)
    neighbours_by_round = []
    for _ in range(limits.HEARTBEAT_ROUNDS):
        hub.spoke.clear()
        wiring.run(limits.HEARTBEAT_INTERVAL_S)
        neighbours_by_round.append(len(hub.spoke))
    assert sorted(neighbours_by_round) == [1] * 9 + [2]
    assert {view.peer for view in hub.core.connections()} == {remote.me.name, local.me.name}


@pytest.mark.parametrize("delay_s", [4, 11, 18])
@pytest.mark.parametrize("is_wan", [False, True])
def test_lost_gossip_is_repaired_before_the_next_batch(delay_s: int, is_wan: bool) -> None:
    wiring, hub, others = star(1 if is_wan else limits.FEW_CONNECTIONS + 1)
    for peer in (hub, *others) if is_wan else ():
        peer.core.set_wan_neighbours(frozenset({hub.me.name, others[0].me.name}))
    wiring.run(delay_s)
    wiring.lose = True
    wiring.publish(hub, "dns", b"lost", b"v")
    wiring.run(0.1)
    wiring.lose = False
    wiring.run(3 * limits.HEARTBEAT_INTERVAL_S + 1)
    assert all(other.delivered("dns") for other in others)


def test_round_trip_is_known_at_once() -> None:
    wiring = Wiring()
    one, two = wiring.add(1), wiring.add(2)
    wiring.connect(one, two)
    wiring.run(0.01)
    for peer in (one, two):
        (view,) = peer.core.connections()
        assert view.rtt_s == pytest.approx(0.002, abs=1e-5)


def test_idle_peers_send_their_heartbeats_at_the_same_times() -> None:
    _, hub, others = star(3)
    (round_at,) = {peer.core._heartbeats.next_round_at for peer in (hub, *others)}
    assert round_at % limits.HEARTBEAT_INTERVAL_S == 0
