import pytest

from weave.errors import RemoteError
from weave.kube import limits
from weave.kube.node.record.membership import (
    MAX_TOMBSTONES,
    ClusterMember,
    LeavingMember,
    add_member,
    claim_member_takeover,
    create_record,
    decode_record,
    encode_record,
    finalize_ipam_seed,
    finish_takeover,
)

ALL = {"n1", "n2", "n3"}


def three():
    record = create_record("b", "10.32.0.0/12")
    for number in (1, 2, 3):
        record = add_member(record, f"p{number}", f"n{number}")
    return record


def test_record_survives_being_written():
    record = claim_member_takeover(finalize_ipam_seed(three(), ALL), "p3", "p1")
    assert decode_record(encode_record(record)) == record


def test_every_start_changes_the_record():
    record = three()
    assert add_member(record, "p1", "n1").members["p1"] == ClusterMember("n1", 2)


def test_peer_that_ran_on_the_node_before_is_leaving():
    record = add_member(three(), "new", "n2")
    assert "p2" not in record.members
    assert record.leaving_members == {"p2": LeavingMember("n2", "", 0)}
    assert record.members["new"] == ClusterMember("n2", 1)


def test_division_is_among_members_whose_nodes_are_there():
    assert finalize_ipam_seed(three(), {"n1", "n3", "n4"}).ipam_seed_peers == ("p1", "p3")


def test_division_is_bounded():
    record = create_record("b", "10.32.0.0/12")
    nodes = {f"n{number:03}" for number in range(limits.MAX_SEED + 9)}
    for node in nodes:
        record = add_member(record, f"p{node}", node)
    assert len(finalize_ipam_seed(record, nodes).ipam_seed_peers) == limits.MAX_SEED


def test_claimed_peer_is_no_member_and_finished_one_has_a_tombstone():
    record = claim_member_takeover(three(), "p3", "p1")
    assert "p3" not in record.members
    assert claim_member_takeover(record, "p3", "p2").leaving_members["p3"] == LeavingMember("n3", "p2", 2)
    assert finish_takeover(record, "p3").leaving_members == {}
    assert decode_record(encode_record(finish_takeover(record, "p3"))).tombstones == ("p3",)


def test_only_the_latest_tombstones_are_kept():
    record = three()
    for number in range(MAX_TOMBSTONES + 1):
        record = finish_takeover(record, f"gone{number}")
    assert decode_record(encode_record(record)).tombstones == tuple(f"gone{n}" for n in range(1, MAX_TOMBSTONES + 1))


def test_claim_of_an_orphan_can_be_read():
    record = claim_member_takeover(three(), "orphan", "p1")
    assert decode_record(encode_record(record)) == record


SOUND = encode_record(three())


@pytest.mark.parametrize(
    "content",
    [
        "",
        "[]",
        "7",
        "{",
        "[" * 5000,
        SOUND.replace('"format":1', '"format":2'),
        SOUND.replace('"n1"', "7"),
        SOUND.replace('"starts":1', '"starts":-1'),
        SOUND.replace('"starts":1', '"starts":true'),
        SOUND.replace('"seed":[]', '"seed":[7]'),
        SOUND.replace('"seed":[]', '"seed":{}'),
        SOUND.replace('"leaving":{}', '"leaving":[]'),
        SOUND.replace('"leaving":{}', '"leaving":{"p":7}'),
        SOUND.replace('"p1"', '""'),
        "x" * 1_000_000,
    ],
)
def test_record_that_is_none_is_refused(content):
    with pytest.raises(RemoteError):
        decode_record(content)
