"""Whole estates: taken over, given up, remembered, and found again in an old database."""

from unittest.mock import patch

import pytest

from tests.sim.world import InvariantBroken
from tests.unit.ipam.cluster import Cluster, peer
from tests.unit.ipam.scenes import allocated, answer, claimed, core_of, owners, seeded, status, wait
from weave.ipam.bootstrap.modes import ObserverMode
from weave.ipam.space import AddressPool


def bury(cluster: Cluster, number: int) -> None:
    cluster.crash(number)
    cluster[number].is_dead = True
    wait(cluster, 1)


# --- takeover -------------------------------------------------------------------------------------------------------


def test_takeover_counts_addresses_and_allocates_them_after_the_quarantine() -> None:
    cluster = seeded(2)
    bury(cluster, 2)
    assert answer(cluster, cluster.takeover(1, 2)) == "128"
    request = cluster.claim(1, "c", "10.32.0.200/24")
    wait(cluster, 5)
    assert request not in cluster.outcomes
    assert answer(cluster, request, within=6) == "10.32.0.200/24"


@pytest.mark.parametrize("loss", [0.0, 0.5])
def test_one_of_two_concurrent_takeovers_aborts(loss: float) -> None:
    cluster = seeded(3)
    bury(cluster, 3)
    cluster.faults.loss = loss
    first, second = cluster.takeover(1, 3), cluster.takeover(2, 3)
    assert "02 is taking over the ranges of 02:00:00:00:00:03" in answer(cluster, first)
    assert answer(cluster, second) == "128"


def test_partitioned_takeovers_converge() -> None:
    cluster = seeded(3)
    bury(cluster, 3)
    cluster.faults.loss = 1.0
    requests = [cluster.takeover(1, 3), cluster.takeover(2, 3)]
    assert [answer(cluster, request) for request in requests] == ["128", "128"]
    cluster.faults.loss = 0.0
    wait(cluster, 12)
    assert owners(cluster, 1) == owners(cluster, 2) == "1" * 8 + "2" * 24
    cluster.check_converged()


def test_without_the_quarantine_two_peers_would_own_the_same_space() -> None:
    with (
        patch.object(AddressPool, "quarantine", lambda *_arguments: None),
        pytest.raises(InvariantBroken, match="own the same addresses"),
    ):
        test_partitioned_takeovers_converge()


@pytest.mark.parametrize(("victim", "words"), [(1, "this peer itself"), (2, "is reachable")])
def test_takeover_of_self_or_a_reachable_peer_is_rejected(victim: int, words: str) -> None:
    cluster = seeded(2)
    assert words in answer(cluster, cluster.takeover(1, victim))
    assert owners(cluster, 1) == "1" * 16 + "2" * 16


def test_starting_host_does_not_take_over_a_running_peer() -> None:
    cluster = seeded(2)
    claimed(cluster, 2, "db", "10.32.0.130/24")
    cluster.crash(1)
    wait(cluster, 1)
    cluster.start(1)
    assert core_of(cluster, 1).reachable == frozenset()
    assert "is reachable" in answer(cluster, cluster.takeover(1, 2))
    wait(cluster, 3)
    assert owners(cluster, 1) == owners(cluster, 2) == "1" * 16 + "2" * 16


def test_starting_host_syncs_before_a_takeover() -> None:
    """An address of the dead host 3 moved to host 2 while host 1 was off, and stayed there."""
    cluster = seeded(3)
    claimed(cluster, 3, "a", "10.32.0.170/24")
    wait(cluster, 3)
    cluster.crash(1)
    wait(cluster, 1)
    answer(cluster, cluster.release(3, "a"))
    wait(cluster, 31)
    assert claimed(cluster, 2, "a", "10.32.0.170/24", within=20) == "10.32.0.170/24"
    wait(cluster, 3)
    bury(cluster, 3)
    cluster.start(1)
    assert answer(cluster, cluster.takeover(1, 3))
    wait(cluster, 15)
    assert core_of(cluster, 2).view().conflicts == ()
    assert "in use by a" in claimed(cluster, 1, "mine", "10.32.0.170/24", within=10)


def test_a_host_alone_takes_over_after_it_waited_for_others() -> None:
    cluster = seeded(2)
    bury(cluster, 2)
    cluster.crash(1)
    cluster.start(1)
    began = cluster.world.now
    assert answer(cluster, cluster.takeover(1, 2), within=10) == "128"
    assert 4.9 < cluster.world.now - began < 5.2


def test_takeover_of_an_unknown_peer_takes_nothing() -> None:
    cluster = seeded(2)
    assert answer(cluster, cluster.takeover(1, 9)) == "0"


def test_takeover_first_syncs_the_grants_of_the_dead_peer() -> None:
    """Host 3 has space of host 1, and host 2 has not received that change."""
    cluster = seeded(2, [ObserverMode()])
    cluster.split([1, 3], [2])
    wait(cluster, 1)
    allocated(cluster, 3, "c")
    bury(cluster, 1)
    cluster[2].replica.clear()
    cluster.faults.loss = 0.3
    cluster.heal()
    wait(cluster, 0.3)
    cluster.takeover(2, 1)
    wait(cluster, 30)
    assert allocated(cluster, 3, "c") == "10.32.0.96/24"
    cluster.check_converged()
    assert set(owners(cluster, 2)) == {"2", "3"}


def test_returning_peer_yields_its_space_and_reclaims_addresses_in_use() -> None:
    cluster = seeded(3)
    allocated(cluster, 3, "runs")
    wait(cluster, 2)
    cluster.crash(3)
    wait(cluster, 1)
    cluster.takeover(1, 3)
    wait(cluster, 3)
    cluster[3].is_excused = True
    cluster.start(3)
    wait(cluster, 5)
    assert owners(cluster, 3) == "1" * 8 + "2" * 8 + "3" + "1" * 15
    assert allocated(cluster, 3, "runs") == "10.32.0.128/24"
    assert core_of(cluster, 3).view().conflicts == ()
    assert allocated(cluster, 3, "new").startswith("10.32.0.")


# --- handover -------------------------------------------------------------------------------------------------------


def test_handover_goes_to_the_peer_with_the_least_space() -> None:
    cluster = seeded(3)
    assert answer(cluster, cluster.hand_over(3)) == "128"
    bury(cluster, 3)
    assert owners(cluster, 1) == owners(cluster, 2) == "1" * 8 + "2" * 8 + "1" * 16


def test_handover_is_retransmitted_until_the_successor_confirms() -> None:
    cluster = seeded(2)
    cluster.faults.loss = 0.5
    request = cluster.hand_over(2)
    assert answer(cluster, request, within=5) == "128"
    bury(cluster, 2)
    cluster.faults.loss = 0.0
    wait(cluster, 5)
    assert owners(cluster, 1) == "1" * 32


def test_handover_without_peers_ends_immediately() -> None:
    cluster = seeded(1)
    assert answer(cluster, cluster.hand_over(1)) == "0"


def test_handover_skips_a_peer_that_just_left() -> None:
    cluster = seeded(3)
    cluster.crash(1)  # it owns as little as 2, and its name is lower
    assert answer(cluster, cluster.hand_over(3)) == "128"
    bury(cluster, 3)
    assert owners(cluster, 2) == "1" * 8 + "2" * 24


def test_of_several_that_leave_at_once_none_gets_the_space() -> None:
    cluster = seeded(3)
    leaving = [cluster.hand_over(2), cluster.hand_over(3)]
    assert [answer(cluster, request) for request in leaving] == ["64", "128"]
    bury(cluster, 2)
    bury(cluster, 3)
    assert owners(cluster, 1) == "1" * 32


def test_the_last_two_leave_at_once_and_keep_their_space() -> None:
    cluster = seeded(2)
    assert [answer(cluster, request) for request in (cluster.hand_over(1), cluster.hand_over(2))] == ["0", "0"]


def test_cancelled_handover_keeps_the_peer_active() -> None:
    cluster = seeded(2)
    cluster.cancel(2, cluster.hand_over(2))
    assert allocated(cluster, 2, "c").startswith("10.32.0.")


def test_leaving_peer_does_not_allocate() -> None:
    cluster = seeded(2)
    cluster.hand_over(2)
    assert "leaving" in allocated(cluster, 2, "c")


# --- restart --------------------------------------------------------------------------------------------------------


def test_restart_remembers_everything() -> None:
    cluster = seeded(2)
    allocated(cluster, 1, "c")
    claimed(cluster, 1, "c", "10.32.0.200/24")
    before = (owners(cluster, 1), core_of(cluster, 1).owned())
    cluster.crash(1)
    cluster.start(1)
    assert (owners(cluster, 1), core_of(cluster, 1).owned()) == before


def test_restarted_peer_returns_known_addresses_immediately_and_allocates_after_the_sync() -> None:
    cluster = seeded(2)
    allocated(cluster, 1, "old")
    cluster.crash(1)
    cluster.start(1)
    new = cluster.allocate(1, "new")
    assert allocated(cluster, 1, "old", within=0.0) == "10.32.0.1/24"
    assert new not in cluster.outcomes
    assert answer(cluster, new, within=2) == "10.32.0.2/24"


def test_restarted_peer_continues_after_the_sync_timeout() -> None:
    cluster = seeded(2)
    cluster.split([1], [2])
    cluster.crash(1)
    cluster.start(1)
    began, request = cluster.world.now, cluster.allocate(1, "c")
    assert answer(cluster, request, within=10) == "10.32.0.1/24"
    assert 4.9 < cluster.world.now - began < 5.2


def test_stale_state_file_does_not_allocate_transferred_space() -> None:
    cluster = seeded(1, [ObserverMode()])
    old = cluster.snapshot(1)
    allocated(cluster, 2, "remote")
    wait(cluster, 3)
    cluster.crash(1)
    cluster.restore(1, old)
    cluster.start(1)
    request = cluster.claim(1, "mine", "10.32.0.128/24")
    assert "in use by remote" in answer(cluster, request, within=10)
    assert owners(cluster, 1) == "1" * 16 + "2" * 8 + "1" * 8
    cluster.check_converged()


def test_stale_state_file_of_a_passive_host_does_not_allocate_transferred_space() -> None:
    """The host has no configured peers, but other peers own a part of its ring."""
    cluster = seeded(1, [ObserverMode()])
    allocated(cluster, 2, "first")
    wait(cluster, 3)
    old = cluster.snapshot(1)
    claimed(cluster, 2, "remote", "10.32.0.5/24")
    wait(cluster, 3)
    cluster.crash(1)
    cluster.restore(1, old)
    cluster.start(1)
    cluster.assume_standalone(1)
    given = [answer(cluster, cluster.allocate(1, f"new{number}"), within=10) for number in range(10)]
    assert all(given)
    assert "10.32.0.5/24" not in given


def test_a_host_that_never_had_peers_does_not_wait_for_any() -> None:
    cluster = seeded(1)
    cluster.crash(1)
    cluster.start(1)
    cluster.assume_standalone(1)
    assert allocated(cluster, 1, "c", within=0.1) == "10.32.0.1/24"


def test_stale_allocations_in_transferred_space_show_a_conflict() -> None:
    cluster = seeded(1, [ObserverMode()])
    claimed(cluster, 1, "old", "10.32.0.140/24")
    old = cluster.snapshot(1)
    answer(cluster, cluster.release(1, "old"))
    wait(cluster, 31)
    claimed(cluster, 2, "remote", "10.32.0.140/24")
    wait(cluster, 3)
    cluster.crash(1)
    cluster.restore(1, old)
    cluster.start(1)
    wait(cluster, 3)
    (conflict,) = core_of(cluster, 1).view().conflicts
    assert conflict.startswith("10.32.0.140 of old is also in use by remote on 02:00:00:00:00:02; detach one of the")
    answer(cluster, cluster.release(1, "old"))
    assert core_of(cluster, 1).view().conflicts == ()
    assert status(cluster, 1) == "ready"


def test_entries_are_as_many_as_ranges_owned() -> None:
    """The previous owner of a range withdraws its record once the new owner publishes it."""
    cluster = seeded(2, [ObserverMode(), ObserverMode()])
    for number in range(8):
        allocated(cluster, 1 + number % 4, f"c{number}")
        claimed(cluster, 1 + number % 4, f"k{number}", f"10.32.0.{20 * number + 9}/24")
    wait(cluster, 10)
    ownership = core_of(cluster, 1).ownership
    assert ownership is not None
    for name in (peer(1), peer(2), peer(3), peer(4)):
        published = [
            key
            for (owner, key), (_, value) in cluster[1].replica.items()
            if owner == name and key[:1] == b"t" and value is not None
        ]
        assert len(published) == len([range_ for range_ in ownership.ring.ranges() if range_.owner == name])
