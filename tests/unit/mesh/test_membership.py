"""When unreachable peers are forgotten."""

from weave.mesh.limits import FORGET_AFTER_S
from weave.mesh.membership import UnreachablePeerTracker
from weave.model.names import PeerName

A, B = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")


def test_peers_unreachable_for_long_expire_once() -> None:
    unreachable = UnreachablePeerTracker()
    unreachable.add([B, A], 10.0)
    assert unreachable.pop_expired(10.0 + FORGET_AFTER_S - 1) == []
    assert unreachable.pop_expired(10.0 + FORGET_AFTER_S) == [A, B]
    assert unreachable.pop_expired(10.0 + 2 * FORGET_AFTER_S) == []


def test_peers_reachable_again_do_not_expire() -> None:
    unreachable = UnreachablePeerTracker()
    unreachable.add([A, B], 10.0)
    unreachable.remove([A])
    assert unreachable.pop_expired(10.0 + FORGET_AFTER_S) == [B]


def test_adding_a_peer_again_keeps_its_time() -> None:
    unreachable = UnreachablePeerTracker()
    unreachable.add([A], 10.0)
    unreachable.add([A], 500.0)
    assert unreachable.pop_expired(10.0 + FORGET_AFTER_S) == [A]
