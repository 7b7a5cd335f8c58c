"""Two machines with one key: what proves it, and how soon it is over when one was stopped."""

from math import inf

from tests.unit.codes.assertions import assert_replayed
from tests.unit.mesh.fixtures import Wiring, name
from weave.api.diagnosis.severity import BROKEN
from weave.mesh import limits
from weave.mesh.gossip.own_versions import INCARNATION_BUMP, LocalVersionTracker
from weave.mesh.keys.clones import CloneTracker

THERE = ("10.0.0.9:6783",)


def test_a_clone_of_another_peer_is_forgotten_when_it_is_seen_no_more() -> None:
    clones = CloneTracker()
    clones.record_cloned_peer(name(2), ("10.0.0.9:6783", "10.0.0.2:6783"), 10.0)
    clones.expire_cloned_peers(60.0)
    assert list(clones.cloned_peers()) == [(name(2), ("10.0.0.9:6783", "10.0.0.2:6783"))]
    clones.expire_cloned_peers(limits.CLONE_WARNING_S + 30.0)
    assert list(clones.cloned_peers()) == []


def test_a_suspect_is_dialled_for_a_while_and_then_left_alone() -> None:
    clones = CloneTracker()
    clones.schedule_clone_dials(THERE, 0.0)
    dialled, now = 0, 0.0
    while (now := clones.deadline(now)) < inf:
        dialled += clones.clone_addresses_to_dial(now) == THERE
    assert dialled == 3
    assert not clones.was_local_peer_clone_seen(0.0)


def test_many_reports_of_a_suspect_cause_few_dials_and_an_empty_one_changes_nothing() -> None:
    clones = CloneTracker()
    dialled = 0
    for tenth in range(100):
        clones.schedule_clone_dials(THERE, tenth / 10)
        clones.schedule_clone_dials((), tenth / 10)
        dialled += clones.clone_addresses_to_dial(tenth / 10) == THERE
    assert dialled == 10


def test_a_clone_that_answered_is_dialled_until_it_has_been_silent_for_long_enough() -> None:
    clones = CloneTracker()
    clones.schedule_clone_dials(THERE, 0.0)
    clones.record_local_peer_clone(1.0, handshake_address="10.0.0.9:6783")
    now = 1.0
    while now < 100.0:
        now = clones.deadline(now)
        if clones.clone_addresses_to_dial(now):
            clones.record_local_peer_clone(now, handshake_address="10.0.0.9:6783")
    last = now
    while (now := clones.deadline(now)) < inf and clones.is_local_peer_clone_alive(now):
        assert clones.clone_addresses_to_dial(now) == THERE
    assert now == last + limits.CLONE_TIMEOUT_S
    assert clones.was_local_peer_clone_seen(now)


def test_unreachable_clone_counts_as_running_for_longer() -> None:
    clones = CloneTracker()
    clones.record_local_peer_clone(0.0)
    assert clones.is_local_peer_clone_alive(2 * limits.REASSERT_INTERVAL_MAX_S)
    assert not clones.is_local_peer_clone_alive(limits.CLONE_HIDDEN_S)


def test_peer_dials_the_reported_address_of_its_previous_process() -> None:
    wiring = Wiring()
    hub, original = wiring.add(1), wiring.add(2)
    wiring.connect(hub, original)
    wiring.run(1)
    copy = wiring.add(2, uid=105)
    wiring.connect(hub, copy)
    wiring.run(1)
    assert copy.dialled == ["10.0.0.2:6783"]
    assert original.core.is_local_peer_cloned()


def test_two_machines_that_cannot_reach_each_other_learn_of_each_other_from_a_third() -> None:
    wiring = Wiring()
    hub, original = wiring.add(1), wiring.add(2)
    wiring.connect(hub, original)
    wiring.run(1)
    copy = wiring.add(2, uid=105)
    wiring.connect(hub, copy)
    wiring.run(1)
    assert original.core.is_local_peer_cloned()
    assert not copy.core.is_local_peer_cloned(), "it may have been a restart"
    wiring.connect(original, hub)
    wiring.run(1)
    assert copy.core.is_local_peer_cloned()
    assert any("IP allocation is suspended on both" in warning.text for warning in copy.core.warnings())
    assert_replayed("host-cloned", BROKEN, copy.core.warnings())
    assert_replayed("peer-cloned", BROKEN, hub.core.warnings())
    wiring.run(limits.CLONE_WITNESSED_S)
    assert copy.core.warnings() == []


# --- versions ------------------------------------------------------------------------------------------------------


def test_newer_entries_of_a_previous_process_cause_one_bump_and_no_clone_warning() -> None:
    own = LocalVersionTracker(3)
    assert not own.is_unknown_own_version(2 << 32)
    for version in ((7 << 32) + 5, (9 << 32) + 1, 7 << 32):
        assert own.is_unknown_own_version(version)
        assert not own.record_unknown_own_version(version, 0.0)
    assert own.bump_incarnation(own.next_incarnation_bump_at)
    assert own.incarnation == 9 + INCARNATION_BUMP
    assert own.next_incarnation_bump_at == inf
    assert not own.record_unknown_own_version((8 << 32) + 1, 2.0), "a late entry of the same runs"


def test_two_clones_detect_each_other_and_back_off() -> None:
    clones = LocalVersionTracker(3), LocalVersionTracker(3)
    clones[0].record_unknown_own_version(4 << 32, 0.0)
    proofs, leaps = [0, 0], []
    while (now := min(each.next_incarnation_bump_at for each in clones)) < 4000.0:
        mover = clones.index(min(clones, key=lambda each: each.next_incarnation_bump_at))
        if clones[mover].bump_incarnation(now):
            leaps.append(now)
            proofs[1 - mover] += clones[1 - mover].record_unknown_own_version(clones[mover].first_version + 1, now)
    assert min(proofs) > 3
    assert leaps[3] < 10.0
    assert len(leaps) < 40


def test_the_advice_to_delete_a_clone_has_the_addresses_of_both_machines() -> None:
    host = Wiring().add(2)
    host.core.on_clone_detected("10.0.0.77:40000", 1.0)
    [warning] = host.core.warnings()
    assert warning.cause.endswith("at 10.0.0.2, and the other is at 10.0.0.77")
