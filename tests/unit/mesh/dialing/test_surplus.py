from math import inf
from random import Random

from weave.mesh.dialing.planner import SURPLUS_AFTER_S, SURPLUS_INTERVAL_S, SurplusConnectionTracker


def test_nothing_is_closed_before_it_was_unwanted_for_long() -> None:
    surplus = SurplusConnectionTracker(Random(1))
    assert surplus.next_close_at() == inf
    surplus.set_surplus_connections([7], 100.0)
    assert surplus.pop_connections_to_close(100.0 + SURPLUS_AFTER_S - 0.1) == ()
    assert surplus.pop_connections_to_close(100.0 + SURPLUS_AFTER_S) == (7,)


def test_needed_connection_resets_its_surplus_timer() -> None:
    surplus = SurplusConnectionTracker(Random(1))
    surplus.set_surplus_connections([7], 0.0)
    surplus.set_surplus_connections([], 20.0)
    surplus.set_surplus_connections([7], 21.0)
    assert surplus.next_close_at() == 21.0 + SURPLUS_AFTER_S


def test_closures_are_spaced_and_the_longest_unwanted_goes_first() -> None:
    surplus = SurplusConnectionTracker(Random(1))
    surplus.set_surplus_connections([9], 0.0)
    surplus.set_surplus_connections([9, 3, 5], 1.0)
    assert surplus.pop_connections_to_close(100.0) == (9,)
    assert surplus.pop_connections_to_close(100.0 + 0.4 * SURPLUS_INTERVAL_S) == ()
    assert surplus.pop_connections_to_close(100.0 + 1.6 * SURPLUS_INTERVAL_S) == (3,)
