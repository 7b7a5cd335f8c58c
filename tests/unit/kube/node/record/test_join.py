"""How nodes come to their place: single decisions, then whole clusters that start in every order."""

from dataclasses import replace
from random import Random

import pytest

from weave.kube import limits
from weave.kube.node.record.join import (
    JoinInputs,
    RefuseJoin,
    ResetRouterState,
    RetryJoin,
    SavedMembership,
    StartRouter,
    WriteClusterRecord,
    decide_join_step,
)
from weave.kube.node.record.membership import (
    add_member,
    claim_member_takeover,
    create_record,
    finalize_ipam_seed,
    finish_takeover,
)

RANGE = "10.32.0.0/12"
FRESH = SavedMembership("", (), RANGE, "")


def record_of(*peers, sealed=True, record_id="b"):
    record = create_record(record_id, RANGE)
    for peer in peers:
        record = add_member(record, peer, f"n{peer}")
    return finalize_ipam_seed(record, {f"n{peer}" for peer in peers}) if sealed else record


def situation(**changes):
    base = JoinInputs(
        "p",
        "np",
        RANGE,
        FRESH,
        None,
        {"np"},
        frozenset(),
        is_local_peer_registered=False,
        seconds_since_start=0.0,
        new_record_id="new",
    )
    return replace(base, **changes)


def saved_member(record):
    return SavedMembership("p", record.ipam_seed_peers, RANGE, record.record_id, "np")


def test_first_node_creates_and_seals_the_record_then_starts():
    first = decide_join_step(situation())
    assert isinstance(first, WriteClusterRecord)
    assert first.adds_local_peer
    second = decide_join_step(situation(membership_record=first.record, is_local_peer_registered=True))
    assert second == WriteClusterRecord(finalize_ipam_seed(first.record, {"np"}), adds_local_peer=False)
    assert decide_join_step(situation(membership_record=second.record, is_local_peer_registered=True)) == StartRouter(
        ("p",)
    )


def test_nodes_wait_for_each_other_but_not_for_long():
    record = record_of("p", sealed=False)
    here = situation(membership_record=record, node_names={"np", "nq"}, is_local_peer_registered=True)
    assert isinstance(decide_join_step(here), RetryJoin)
    assert decide_join_step(replace(here, seconds_since_start=limits.BOOTSTRAP_WAIT_S)) == WriteClusterRecord(
        finalize_ipam_seed(record, {"np"}), adds_local_peer=False
    )


def test_range_that_overlaps_services_is_refused_only_for_a_new_cluster():
    fault = {"new_cluster_error": "no"}
    assert decide_join_step(situation(**fault)) == RefuseJoin("no")
    assert decide_join_step(situation(membership_record=record_of("q", sealed=False), **fault)) == RefuseJoin("no")
    record = record_of("p", "q")
    assert decide_join_step(situation(membership_record=record, is_local_peer_registered=True, **fault)) == StartRouter(
        record.ipam_seed_peers
    )
    assert isinstance(
        decide_join_step(situation(saved_membership=saved_member(record), **fault)), WriteClusterRecord
    ), "the record was lost"


def test_later_node_joins_the_division_of_the_first():
    record = record_of("q")
    joined = decide_join_step(situation(membership_record=record))
    assert joined == WriteClusterRecord(add_member(record, "p", "np"), adds_local_peer=True)
    assert decide_join_step(situation(membership_record=joined.record, is_local_peer_registered=True)) == StartRouter(
        ("q",)
    )


def test_restart_is_entered_before_the_router_starts():
    record = record_of("p", "q")
    assert isinstance(
        decide_join_step(situation(membership_record=record, saved_membership=saved_member(record))), WriteClusterRecord
    )


def test_node_whose_addresses_were_taken_over_is_reset():
    record = record_of("p", "q")
    inputs = situation(membership_record=finish_takeover(record, "p"), saved_membership=saved_member(record))
    assert isinstance(decide_join_step(inputs), ResetRouterState)


@pytest.mark.parametrize(
    "older",
    [
        pytest.param(replace(record_of("p", "q"), members={}), id="absent"),
        pytest.param(add_member(record_of("p", "q"), "other", "np"), id="replaced"),
        pytest.param(add_member(record_of("p", "q"), "p", "clone"), id="moved by a clone of 4.0.0"),
    ],
)
def test_node_without_a_tombstone_adds_itself_again(older):
    step = decide_join_step(situation(membership_record=older, saved_membership=saved_member(older)))
    assert step.record.members["p"].node == "np"
    assert "p" not in step.record.leaving_members


def test_claimed_node_waits_until_the_claim_expires():
    record = claim_member_takeover(record_of("p", "q"), "p", "q")
    inputs = situation(membership_record=record, saved_membership=saved_member(record))
    assert isinstance(decide_join_step(inputs), RetryJoin)
    assert "p" in decide_join_step(replace(inputs, seconds_since_start=limits.LEASE_S)).record.members


@pytest.mark.parametrize("saved_node", ["np", ""], ids=["current file", "file of 4.0.0"])
def test_clone_takes_a_new_identity(saved_node):
    record = record_of("p", "q")
    saved = replace(saved_member(record), node=saved_node)
    step = decide_join_step(situation(node="clone", membership_record=record, saved_membership=saved))
    assert step == ResetRouterState("the state on this node's disk is a copy from the node np")


def test_original_with_a_file_of_4_0_0_keeps_the_identity_that_a_clone_has_moved():
    record = add_member(record_of("p", "q"), "p", "clone")
    saved = replace(saved_member(record), node="")
    step = decide_join_step(situation(membership_record=record, saved_membership=saved, is_identity_published=True))
    assert step.record.members["p"].node == "np"


def test_clone_restores_the_seed_of_a_lost_record_but_no_member():
    old = record_of("p", "q")
    restored = decide_join_step(situation(node="clone", saved_membership=saved_member(old))).record
    assert (restored.ipam_seed_peers, restored.members) == (old.ipam_seed_peers, {})


def test_node_that_was_removed_while_it_started_steps_back():
    record = record_of("p", "q")
    gone = claim_member_takeover(record, "p", "q")
    assert isinstance(
        decide_join_step(situation(membership_record=gone, is_local_peer_registered=True)), ResetRouterState
    )


def test_first_divider_that_never_started_and_was_removed_steps_back():
    record = replace(record_of("p", "q"), members={})
    assert isinstance(decide_join_step(situation(membership_record=record)), ResetRouterState)


def test_node_of_another_ring_steps_back():
    record = record_of("q")
    assert isinstance(
        decide_join_step(
            situation(membership_record=record, saved_membership=SavedMembership("p", ("p",), RANGE, "other"))
        ),
        ResetRouterState,
    )


def test_lost_record_is_restored_from_the_note():
    old = record_of("p", "q")
    restored = decide_join_step(situation(saved_membership=saved_member(old), other_ready_nodes={"nq"}))
    assert restored.record.ipam_seed_peers == old.ipam_seed_peers
    assert decide_join_step(
        situation(membership_record=restored.record, saved_membership=saved_member(old), is_local_peer_registered=True)
    ) == StartRouter(old.ipam_seed_peers)


def test_member_joins_a_record_that_another_restored():
    old = record_of("p", "q")
    restored = replace(old, record_id="restored", members={"q": old.members["q"]})
    expected = WriteClusterRecord(add_member(restored, "p", "np"), adds_local_peer=True)
    assert decide_join_step(situation(membership_record=restored, saved_membership=saved_member(old))) == expected


def test_new_node_creates_no_second_ring_while_others_run():
    assert isinstance(decide_join_step(situation(other_ready_nodes={"nq"})), RetryJoin)


def test_another_range_is_for_a_person_to_decide():
    assert isinstance(
        decide_join_step(situation(membership_record=record_of("q"), ipam_range="10.40.0.0/16")), RefuseJoin
    )


@pytest.mark.parametrize("seed", range(100))
def test_one_ring_however_nodes_start_and_crash(seed):
    """Nodes take single steps in any order, on records as stale as their last read; some restart midway."""
    rng = Random(seed)
    count = rng.randint(1, 6)
    names = [f"{number}" for number in range(count)]
    shared = {"record": None, "version": 0}
    state = {name: {"read": None, "registered": False, "seed": None, "clock": 0.0} for name in names}
    for _ in range(60 * count):
        name = rng.choice(names)
        mine = state[name]
        what = rng.choice(["read"] if mine["seed"] else ["read", "act", "act", "crash"])
        if what == "crash":
            mine.update(read=None, registered=False, clock=0.0)
        elif what == "read" or mine["read"] is None:
            mine["read"] = (shared["record"], shared["version"])
            mine["clock"] += 1.0
        else:
            record, version = mine["read"]
            verdict = decide_join_step(
                JoinInputs(
                    name,
                    f"n{name}",
                    RANGE,
                    FRESH,
                    record,
                    {f"n{each}" for each in names},
                    set(),
                    mine["registered"],
                    mine["clock"],
                    f"b{name}",
                )
            )
            if isinstance(verdict, WriteClusterRecord) and version == shared["version"]:
                shared.update(membership_record=verdict.record, version=version + 1)
                mine["registered"] |= verdict.adds_local_peer
            elif isinstance(verdict, StartRouter):
                mine["seed"] = verdict.ipam_seed_peers
            mine["read"] = None
    assert len({mine["seed"] for mine in state.values() if mine["seed"]}) <= 1


@pytest.mark.parametrize("peers", [1, 2, 5])
def test_nodes_that_start_together_all_come_to_run(peers):
    names = [f"{number}" for number in range(peers)]
    record, seeds, registered, clock = None, {}, set(), 0.0
    while len(seeds) < peers and clock < 100:
        for name in names:
            verdict = decide_join_step(
                JoinInputs(
                    name,
                    f"n{name}",
                    RANGE,
                    FRESH,
                    record,
                    {f"n{each}" for each in names},
                    set(),
                    name in registered,
                    clock,
                    "b",
                )
            )
            match verdict:
                case WriteClusterRecord(written, registers):
                    record = written
                    registered |= {name} if registers else set()
                case StartRouter(seed):
                    seeds[name] = seed
        clock += 1.0
    assert set(seeds.values()) == {tuple(names)}
