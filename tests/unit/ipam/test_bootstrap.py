from ipaddress import ip_network

import pytest

from tests.sim.world import World
from tests.unit.ipam.cluster import Cluster, Faults, peer
from tests.unit.ipam.scenes import allocated, answer, cluster_of, core_of, owners, seeded, status, wait
from weave.ipam.bootstrap.modes import ConsensusMode, ObserverMode, RejoinMode, SeedMode
from weave.ipam.limits import SEED_HOLDOFF_S, START_SETTLE_S, SYNC_INTERVAL_S


def test_no_election_starts_before_the_first_request() -> None:
    cluster = cluster_of(*[ConsensusMode(3)] * 3)
    assert [status(cluster, number) for number in (1, 2, 3)] == ["idle"] * 3


@pytest.mark.parametrize("requester", [1, 2, 3])
def test_first_request_makes_the_ring_and_gets_an_address(requester: int) -> None:
    cluster = cluster_of(*[ConsensusMode(3)] * 3)
    expected = {1: "10.32.0.1/24", 2: "10.32.0.64/24", 3: "10.32.0.128/24"}
    assert allocated(cluster, requester, "c", within=0.5) == expected[requester]
    wait(cluster, 1)
    assert [owners(cluster, number) for number in (1, 2, 3)] == ["1" * 8 + "2" * 8 + "3" * 16] * 3


@pytest.mark.parametrize("requester", [1, 2, 3])
def test_the_first_allocation_waits_for_no_timer_once_gossip_has_settled(requester: int) -> None:
    cluster = cluster_of(*[ConsensusMode(3)] * 3)
    assert allocated(cluster, requester, "c", within=SYNC_INTERVAL_S / 2)


def test_voters_that_have_just_met_let_gossip_settle_before_the_first_allocation() -> None:
    cluster = Cluster(World(1), [ConsensusMode(2)] * 2)
    cluster.split([1], [2])
    cluster.start()
    request = cluster.allocate(1, "c")
    wait(cluster, 1)
    cluster.heal()
    while len(core_of(cluster, 1).bootstrap.paxos.voters()) < 2:
        wait(cluster, 0.005)
    assert answer(cluster, request, within=START_SETTLE_S - 0.02) == ""
    assert answer(cluster, request) == "10.32.0.1/24"


def test_a_late_voter_restarts_the_time_in_which_gossip_settles() -> None:
    cluster = Cluster(World(1), [ConsensusMode(3)] * 3)
    cluster.start(1, 2)
    wait(cluster, 1)
    cluster.start(3)
    while peer(3) not in core_of(cluster, 1).reachable:
        wait(cluster, 0.005)
    request = cluster.allocate(1, "c")
    assert answer(cluster, request, within=START_SETTLE_S - 0.02) == ""
    assert answer(cluster, request) == "10.32.0.1/24"


@pytest.mark.parametrize("joiners", [(3,), (3, 4)])
def test_peers_that_join_an_existing_ring_let_gossip_settle_after_they_have_the_ring(joiners: tuple[int, ...]) -> None:
    cluster = Cluster(World(1), [ConsensusMode(2)] * 4)
    cluster.split([1, 2], joiners)
    cluster.start(1, 2)
    assert allocated(cluster, 1, "c")
    cluster.start(*joiners)
    wait(cluster, 1)
    cluster.heal()
    while core_of(cluster, 3).ownership is None:
        wait(cluster, 0.005)
    wait(cluster, START_SETTLE_S - 0.02)
    assert not core_of(cluster, 3).is_active()


def test_waiting_for_quorum_is_visible_and_ends_when_others_come() -> None:
    cluster = cluster_of(*[ConsensusMode(3)] * 3)
    cluster.split([1])
    wait(cluster, 1)
    request = cluster.allocate(1, "c")
    wait(cluster, 10)
    assert status(cluster, 1) == "awaiting consensus (quorum: 2, known: 1)"
    cluster.heal()
    assert answer(cluster, request, within=6) == "10.32.0.1/24"


def test_quorum_goes_ahead_without_the_others() -> None:
    cluster = cluster_of(*[ConsensusMode(3)] * 3)
    cluster.split([1, 2])
    wait(cluster, 1)
    assert allocated(cluster, 2, "c") == "10.32.0.128/24"
    cluster.heal()
    wait(cluster, 3)
    assert owners(cluster, 3) == "1" * 16 + "2" * 16
    assert allocated(cluster, 3, "late")
    cluster.check_converged()


def test_election_survives_loss() -> None:
    cluster = cluster_of(*[ConsensusMode(5)] * 5, faults=Faults(loss=0.4, delay=0.5))
    requests = [cluster.allocate(number, f"c{number}") for number in range(1, 6)]
    wait(cluster, 60)
    assert len({answer(cluster, request) for request in requests} - {""}) == 5


def test_seed_needs_no_election() -> None:
    cluster = seeded(2)
    assert allocated(cluster, 2, "c", within=0.05) == "10.32.0.128/24"


def test_observer_triggers_an_election_but_gets_no_share() -> None:
    cluster = cluster_of(ConsensusMode(2), ConsensusMode(2), ObserverMode())
    assert core_of(cluster, 3).bootstrap.paxos.voters() == [peer(1), peer(2)]
    assert allocated(cluster, 3, "c") != ""
    wait(cluster, 1)
    assert set(owners(cluster, 1)) == {"1", "2", "3"}


def test_standalone_observer_stays_priming() -> None:
    cluster = cluster_of(ObserverMode())
    cluster.prime(1)
    wait(cluster, 10)
    assert status(cluster, 1) == "priming"


def test_prime_is_answered_once_the_ring_is_there() -> None:
    cluster = cluster_of(*[ConsensusMode(2)] * 2)
    assert answer(cluster, cluster.prime(1)) == "None"
    assert status(cluster, 1) == "ready"


def test_standalone_elector_waits_for_the_sync_before_electing_itself() -> None:
    cluster = cluster_of(ConsensusMode(1))
    request = cluster.allocate(1, "c")
    wait(cluster, 1)
    assert request not in cluster.outcomes
    cluster.assume_standalone(1)
    assert answer(cluster, request, within=0.1) == "10.32.0.1/24"


def test_newcomer_with_a_wrong_count_joins_the_ring_that_is_there() -> None:
    cluster = cluster_of(ConsensusMode(2), ConsensusMode(2), ConsensusMode(1))
    cluster.split([1, 2], [3])
    wait(cluster, 1)
    allocated(cluster, 1, "c")
    cluster.crash(3)
    cluster.heal()
    cluster.start(3)
    assert allocated(cluster, 3, "late")
    wait(cluster, 3)
    cluster.check_converged()


def test_crash_during_an_election_breaks_no_promise() -> None:
    cluster = cluster_of(*[ConsensusMode(3)] * 3)
    cluster.allocate(1, "c")
    for _ in range(10):
        cluster.crash(2)
        wait(cluster, 0.02)
        cluster.start(2)
        wait(cluster, 0.02)
    wait(cluster, 10)
    cluster.check_converged()


def test_only_a_few_publish_the_first_division() -> None:
    cluster = seeded(8)
    wait(cluster, 5)
    copies = [owner for (owner, key), (_, value) in cluster[1].replica.items() if key == b"seed4" and value]
    assert sorted(copies) == [peer(1), peer(2), peer(3)]


def test_ipv6_is_divided_like_ipv4() -> None:
    cluster = seeded(2, network=ip_network("fd00:32::/64"))
    assert allocated(cluster, 1, "c") == "fd00:32::1/64"
    assert allocated(cluster, 2, "c") == "fd00:32:0:0:8000::/64"


# --- two rings ------------------------------------------------------------------------------------------------------


def test_smaller_of_two_rings_stops_allocating_and_reports_a_conflict() -> None:
    two = SeedMode((peer(1), peer(2)))
    cluster = cluster_of(two, two, SeedMode((peer(3),)))
    assert status(cluster, 1) == "ready"
    assert status(cluster, 3).startswith("conflict: 02:00:00:00:00:")
    assert "weave reset" in status(cluster, 3)
    assert allocated(cluster, 3, "c") == ""
    assert allocated(cluster, 2, "c") == "10.32.0.128/24"
    assert any("weave reset" in sentence for sentence in core_of(cluster, 1).view().conflicts)


def test_superseded_ring_keeps_its_addresses_and_resumes_when_the_conflict_ends() -> None:
    two = SeedMode((peer(1), peer(2)))
    cluster = cluster_of(two, two, SeedMode((peer(3),)))
    cluster.split([1, 2], [3])
    wait(cluster, 1)
    assert allocated(cluster, 3, "old") == "10.32.0.1/24"
    cluster.heal()
    wait(cluster, 3)
    request = cluster.allocate(3, "new")
    wait(cluster, 3)
    assert request not in cluster.outcomes
    assert allocated(cluster, 3, "old") == "10.32.0.1/24"
    cluster.split([1, 2], [3])
    assert answer(cluster, request) == "10.32.0.2/24"


def test_rings_never_mix() -> None:
    cluster = cluster_of(SeedMode((peer(1),)), SeedMode((peer(2),)))
    wait(cluster, 3)
    losers = [number for number in (1, 2) if status(cluster, number).startswith("conflict")]
    assert len(losers) == 1
    assert (owners(cluster, 1), owners(cluster, 2)) == ("1" * 32, "2" * 32)


def test_a_stray_member_of_a_larger_ring_does_not_stop_a_network() -> None:
    grown = SeedMode((peer(1),))
    cluster = cluster_of(grown, grown, SeedMode((peer(3), peer(4), peer(5))))
    wait(cluster, SEED_HOLDOFF_S + 1)
    assert [status(cluster, number).partition(":")[0] for number in (1, 2, 3)] == ["ready", "ready", "conflict"]


@pytest.mark.parametrize(("joining", "inviting"), [(1, 2), (2, 1)])
def test_of_two_single_hosts_the_host_that_joins_stops_allocating(joining: int, inviting: int) -> None:
    cluster = cluster_of(SeedMode((peer(1),)), SeedMode((peer(2),)))
    cluster.set_targets(joining, inviting)
    wait(cluster, 3)
    assert (status(cluster, inviting), status(cluster, joining).partition(":")[0]) == ("ready", "conflict")


def test_host_that_lost_its_state_creates_no_ring_and_joins_the_earlier_one() -> None:
    cluster = Cluster(World(1), [RejoinMode("the bridge weave"), SeedMode((peer(2),))])
    cluster.start(1)
    request = cluster.allocate(1, "c")
    wait(cluster, 120)
    assert core_of(cluster, 1).view().code == "awaiting-network"
    assert "the bridge weave" in status(cluster, 1)
    cluster.start(2)
    assert answer(cluster, request, within=10).startswith("10.32.0.")
    assert core_of(cluster, 1).view().code == "ready"


@pytest.mark.parametrize(("reborn", "intact"), [(1, 2), (2, 1)])
def test_ring_of_a_host_that_lost_its_state_yields_to_the_intact_ring(reborn: int, intact: int) -> None:
    inits = {reborn: SeedMode((peer(reborn),)), intact: SeedMode((peer(9),))}
    cluster = cluster_of(inits[1], inits[2])
    cluster.set_targets(intact, reborn)
    wait(cluster, SEED_HOLDOFF_S + 3)
    assert "run `weave reset` on this side" in status(cluster, reborn)
    assert "run `weave reset` on that host" in core_of(cluster, intact).view().conflicts[0]
    assert not core_of(cluster, intact).is_superseded


def test_outnumbered_intact_ring_is_not_advised_to_reset() -> None:
    reborn = SeedMode((peer(1),))
    cluster = cluster_of(reborn, reborn, SeedMode((peer(3), peer(9))))
    wait(cluster, SEED_HOLDOFF_S + 3)
    for number in (1, 3):
        assert "if a host has lost its state file" in core_of(cluster, number).view().conflicts[0]


def test_an_address_of_a_solo_ring_is_unconfirmed_while_another_host_uses_it() -> None:
    cluster = Cluster(World(1), [ConsensusMode(1)] * 2)
    cluster.split([1], [2])
    cluster.start()
    address = allocated(cluster, 1, "web", within=60)
    assert allocated(cluster, 2, "db") == address
    assert core_of(cluster, 2).unowned_addresses() == set()
    cluster.switch_ring(2, 1)
    cluster.heal()
    wait(cluster, 30)
    core = core_of(cluster, 2)
    [unconfirmed] = core.unowned_addresses()
    assert (core.is_claiming, core.space.allocation(unconfirmed).owner_id) == (True, "db")
    assert "web" in core.contested[unconfirmed]
