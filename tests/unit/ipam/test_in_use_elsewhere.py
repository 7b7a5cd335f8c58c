"""Addresses that containers of other hosts use are never allocated, regardless of their owner in the ring."""

from ipaddress import ip_address, ip_interface, ip_network

from tests.unit.ipam.cluster import Cluster, peer
from tests.unit.ipam.scenes import allocated, answer, claimed, core_of, owners, seeded, wait
from weave.ipam import limits
from weave.ipam.bootstrap.modes import ObserverMode

SUBNET = ip_network("10.32.0.128/29")
"""Eight addresses at the beginning of what host 2 owns."""


def announce(cluster: Cluster, number: int, text: str, *announcers: int) -> None:
    """Notify a host of the peers that announce an address."""
    users = [(int(ip_address(text)), frozenset(map(peer, announcers)))]
    cluster._feed(cluster[number], core_of(cluster, number).record_remotely_used_ips(users, cluster.world.now))


def bury(cluster: Cluster, number: int) -> None:
    cluster.crash(number)
    cluster[number].is_excused = True
    wait(cluster, 1)


def test_announced_address_is_allocated_after_its_withdrawal() -> None:
    cluster = seeded(2)
    announce(cluster, 1, "10.32.0.1", 2)
    assert allocated(cluster, 1, "a") == "10.32.0.2/24"
    announce(cluster, 1, "10.32.0.1")
    assert allocated(cluster, 1, "b") == "10.32.0.1/24"


def test_works_with_a_range_of_ipv6() -> None:
    cluster = seeded(2, network=ip_network("fd00::/120"))
    announce(cluster, 1, "fd00::1", 2)
    assert allocated(cluster, 1, "a") == "fd00::2/120"


def test_announced_address_is_not_given_to_another_peer_either() -> None:
    cluster = seeded(2, [ObserverMode()])
    for last in range(129, 134):
        announce(cluster, 2, f"10.32.0.{last}", 1)
    assert allocated(cluster, 3, "c", SUBNET) == "10.32.0.134/29"


def test_claim_is_granted_if_only_an_unreachable_peer_announces_the_address() -> None:
    cluster = seeded(3)
    announce(cluster, 2, "10.32.0.70", 3)
    request = cluster.claim(1, "moved", "10.32.0.70/24")
    wait(cluster, 3)
    assert request not in cluster.outcomes
    bury(cluster, 3)
    assert answer(cluster, request, within=20) == "10.32.0.70/24"


def test_addresses_of_a_peer_that_was_taken_over_stay_reserved_and_are_the_last_resort() -> None:
    cluster = seeded(2)
    assert allocated(cluster, 2, "db") == "10.32.0.128/24"
    assert allocated(cluster, 2, "web") == "10.32.0.129/24"
    for last in (128, 129):
        announce(cluster, 1, f"10.32.0.{last}", 2)
    bury(cluster, 2)
    cluster[2].held.clear()
    answer(cluster, cluster.takeover(1, 2))
    cluster.crash(1)  # it must remember them
    cluster.start(1)
    wait(cluster, limits.SYNC_GRACE_S + limits.TAKEOVER_HOLD_S)
    subnet = ip_network("10.32.0.128/30")
    assert allocated(cluster, 1, "a", subnet) == "10.32.0.130/30"
    assert core_of(cluster, 1).space.allocated_count == 1
    assert allocated(cluster, 1, "b", subnet, within=20) == "10.32.0.129/30"


def test_peer_that_comes_back_gets_its_addresses_and_the_others_are_free_again() -> None:
    cluster = seeded(2)
    assert allocated(cluster, 2, "db") == "10.32.0.128/24"
    for last in (128, 129):
        announce(cluster, 1, f"10.32.0.{last}", 2)
    bury(cluster, 2)
    answer(cluster, cluster.takeover(1, 2))
    for last in (128, 129):
        announce(cluster, 1, f"10.32.0.{last}")  # forgotten, as after half an hour
    cluster.start(2)
    wait(cluster, 3)
    assert owners(cluster, 1)[16] == "2"
    assert core_of(cluster, 2).view().conflicts == ()
    assert core_of(cluster, 1).space.dead_peer_by_reserved_ip == {}
    wait(cluster, limits.RETURN_HOLD_S + limits.TAKEOVER_HOLD_S)
    assert allocated(cluster, 1, "new", ip_network("10.32.0.128/30"), within=1) == "10.32.0.130/30"
    assert int(ip_address("10.32.0.129")) in core_of(cluster, 1).space.free_space


def test_two_containers_with_one_address_are_shown_with_working_advice() -> None:
    cluster = seeded(2)
    assert allocated(cluster, 2, "db") == "10.32.0.128/24"
    bury(cluster, 2)  # before its container was announced
    cluster[2].held.clear()
    answer(cluster, cluster.takeover(1, 2))
    assert claimed(cluster, 1, "new", "10.32.0.128/24", within=12) == "10.32.0.128/24"
    cluster.start(2)
    wait(cluster, 3)
    (conflict,) = core_of(cluster, 2).view().conflicts
    assert "is also in use by new on 02:00:00:00:00:01; detach one of the two" in conflict
    answer(cluster, cluster.release(2, "db"))
    assert allocated(cluster, 2, "db") not in ("", "10.32.0.128/24")
    assert core_of(cluster, 2).view().conflicts == ()


def test_grantee_allocates_taken_over_space_from_the_opposite_end() -> None:
    """The former owner may be only cut off, and go on from the usual end."""
    cluster = seeded(3)
    bury(cluster, 3)
    answer(cluster, cluster.takeover(1, 3))
    wait(cluster, limits.TAKEOVER_HOLD_S)
    subnet = ip_network("10.32.0.192/28")
    address = int(ip_interface(allocated(cluster, 2, "c", subnet)).ip)
    free = core_of(cluster, 2).space.free_space
    assert free.lowest_between(int(subnet[0]), address) is not None
    assert free.lowest_between(address, int(subnet[-1])) is None


def test_restarted_peer_learns_at_once_which_of_its_addresses_others_use() -> None:
    """The endpoints of others reach it a moment later than their view of the ring."""
    cluster = seeded(2)
    announce(cluster, 2, "10.32.0.1", 3)
    cluster.crash(1)
    cluster.start(1)
    assert allocated(cluster, 1, "c") == "10.32.0.2/24"


# --- suspension and clones --------------------------------------------------------------------------------------------


def feed(cluster: Cluster, number: int, act: str, *arguments: object) -> None:
    cluster._feed(cluster[number], getattr(core_of(cluster, number), act)(*arguments, cluster.world.now))


def test_resync_suspends_allocation_until_a_peer_responds() -> None:
    cluster = seeded(2)
    cluster.faults.delay = 0.2
    cluster._feed(cluster[1], core_of(cluster, 1).resync(cluster.world.now))
    request = cluster.allocate(1, "c")
    assert request not in cluster.outcomes
    assert core_of(cluster, 1).status().startswith("asking the other peers")
    assert answer(cluster, request) == "10.32.0.1/24"


def test_standalone_host_allocates_after_a_suspend() -> None:
    cluster = seeded(1)
    cluster._feed(cluster[1], core_of(cluster, 1).resync(cluster.world.now))
    assert allocated(cluster, 1, "c", within=0.1) == "10.32.0.1/24"


def test_single_host_with_a_restored_state_file_need_not_wait() -> None:
    cluster = seeded(1)
    cluster.crash(1)
    cluster[1].is_copied = True
    cluster.start(1)
    feed(cluster, 1, "assume_standalone")
    assert allocated(cluster, 1, "c", within=0.1) == "10.32.0.254/24"


def test_peer_with_a_restored_state_file_waits_long_for_the_others_and_uses_their_space_first() -> None:
    cluster = seeded(2)
    cluster.crash(1)
    cluster.crash(2)
    cluster[1].is_copied = True
    cluster.start(1)
    request = cluster.allocate(1, "c")
    wait(cluster, limits.STALE_SYNC_TIMEOUT_S - 1)
    assert request not in cluster.outcomes
    cluster.start(2)
    assert answer(cluster, request, within=10).startswith("10.32.0.1"), "the upper half was that of the other one"


def test_clone_suspends_allocation_until_it_stops() -> None:
    cluster = seeded(2)
    waiting = cluster.claim(1, "x", "10.32.0.200/24")
    feed(cluster, 1, "clone_seen", True)
    assert "another machine runs with the key" in answer(cluster, waiting)
    assert "another machine runs with the key" in allocated(cluster, 1, "c")
    assert "another machine runs with the key" in core_of(cluster, 1).status()
    assert allocated(cluster, 2, "remote", ip_network("10.32.0.0/30"), within=5) == "", "nor does it give space away"
    feed(cluster, 1, "clone_seen", False)
    assert allocated(cluster, 1, "c").startswith("10.32.0.")


def test_peer_resyncs_after_a_partition() -> None:
    cluster = seeded(3)
    cluster.split([1], [2, 3])
    wait(cluster, 1)
    answer(cluster, cluster.takeover(2, 1))
    cluster[1].replica.clear()
    cluster.heal()
    wait(cluster, 1)
    assert owners(cluster, 1)[0] == "2"
