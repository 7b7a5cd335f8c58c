"""Discovered peers are stored, and dialled after a restart."""

import pytest

from tests.unit.mesh.fixtures import Peer, Wiring, name
from weave import wire
from weave.mesh.dialing.discovery import MAX_LOST
from weave.mesh.dialing.stored_peers import TABLE
from weave.model.names import peer_name_to_bytes

H2 = "10.0.0.2:6783"


def pair() -> tuple[Wiring, Peer, Peer, int]:
    """Return h1 and h2, which has dialled h1, and the number of the connection at h1."""
    wiring = Wiring()
    one, two = wiring.add(1, discovery=True), wiring.add(2)
    _, conn = wiring.connect(two, one)
    wiring.run(3)
    return wiring, one, two, conn


def restart(peer: Peer, *, discovery: bool = True) -> Peer:
    wiring = Wiring()
    restarted = wiring.add(1, start=False, discovery=discovery, incarnation=2, restored=peer.rows)
    restarted.rows = peer.rows
    wiring.do(restarted, restarted.core.start(wiring.now))
    wiring.run(10)
    return restarted


def test_neighbour_is_dialled_after_every_restart() -> None:
    _, one, _, _ = pair()
    assert restart(restart(one)).dialled == [H2]


def test_neighbour_that_went_down_first_is_still_stored() -> None:
    wiring, one, _, conn = pair()
    wiring.disconnect(one, conn)
    wiring.run(10)
    assert restart(one).dialled == [H2]


def test_without_discovery_stored_peers_are_deleted_and_not_dialled() -> None:
    _, one, _, _ = pair()
    restarted = restart(one, discovery=False)
    assert (restarted.dialled, restarted.rows[TABLE]) == ([], {})


@pytest.mark.parametrize("is_connected", [True, False])
def test_forgotten_peer_is_not_dialled_after_a_restart(is_connected: bool) -> None:
    wiring, one, _, conn = pair()
    if not is_connected:
        wiring.disconnect(one, conn)
        wiring.run(5)
    wiring.do(one, one.core.remove_dial_targets(["10.0.0.2"], wiring.now))
    wiring.run(5)
    assert restart(one).dialled == []


def test_peer_that_was_reset_is_not_dialled() -> None:
    wiring, one, two, conn = pair()
    wiring.do(two, two.core.withdraw_gossip_entries(wiring.now))
    wiring.run(0.3)
    wiring.disconnect(one, conn)
    wiring.run(30)
    assert one.dialled == restart(one).dialled == []


def test_revoked_peer_is_not_dialled() -> None:
    wiring, one, _, _ = pair()
    wiring.do(one, one.core.evict_non_members(lambda _peer, _identity: False, "revoked", wiring.now))
    wiring.run(30)
    assert one.dialled == restart(one).dialled == []


def test_peer_that_is_revoked_after_a_restart_is_deleted() -> None:
    restarted = restart(pair()[1])
    Wiring().do(restarted, restarted.core.evict_non_members(lambda _peer, _identity: False, "revoked", 10.0))
    assert restarted.rows[TABLE] == {}


def test_excess_and_damaged_rows_are_deleted() -> None:
    _, one, _, _ = pair()
    many = {peer_name_to_bytes(name(number)): wire.pack([f"10.0.0.{number}:6783"]) for number in range(2, 100)}
    one.rows[TABLE] = {b"short": wire.pack([H2]), bytes(6): b"\xc1", **many}
    kept = restart(one).rows[TABLE]
    assert len(kept) == MAX_LOST
    assert kept.items() <= many.items()
