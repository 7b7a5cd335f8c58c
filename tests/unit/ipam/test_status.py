"""The status of an allocator, and the counting of malformed data from peers."""

from ipaddress import ip_network
from random import Random

from tests.unit.ipam.cluster import peer
from tests.unit.ipam.peer_pair import RANGE, two
from tests.unit.ipam.scenes import allocated, claimed, cluster_of, core_of, seeded, status, wait
from weave.ipam.blocks import AddressBlock
from weave.ipam.bootstrap.modes import ConsensusMode, ObserverMode
from weave.ipam.core import MALFORMED_ENTRY, IpamCore
from weave.ipam.encoding import entries
from weave.ipam.encoding.messages import SpaceGrant, encode
from weave.ipam.member import MALFORMED_MESSAGE, UNSOLICITED
from weave.ipam.ring import OwnedRange
from weave.ipam.views import OwnerView, PaxosView, RangeView


def test_view_of_a_ring() -> None:
    core = two()
    core.allocate(1, "c", None, 0.0)
    view = core.view()
    assert (view.status, view.network, view.active, view.paxos) == ("ready", RANGE, 1, None)
    assert view.default_subnet == ip_network("10.32.0.0/25")
    assert view.ranges == (
        RangeView(RANGE[0], 128, peer(1), "h1", True, 0),
        RangeView(RANGE[128], 128, peer(2), "h2", True, 0),
    )
    assert view.owners == (
        OwnerView(peer(1), "h1", 128, 50.0, 1, True),
        OwnerView(peer(2), "h2", 128, 50.0, None, True),
    )


def test_view_of_an_election() -> None:
    cluster = cluster_of(ConsensusMode(5), ConsensusMode(5))
    cluster.allocate(1, "c")
    view = core_of(cluster, 1).view()
    assert view.status == "awaiting consensus (quorum: 3, known: 2)"
    assert view.paxos == PaxosView(True, 2, 3, 5)
    assert view.pending_allocates == ("c 10.32.0.0/24",)
    assert (view.ranges, view.owners) == ((), ())


def test_peers_of_another_range_are_named() -> None:
    core = IpamCore(me=peer(1), range_=RANGE, default_subnet=None, init=ConsensusMode(2), rng=Random(1), stored={})
    core.start(0.0)
    core.peers_changed(frozenset({peer(2)}), {peer(2): "h2"}, 0.0)
    other = ip_network("10.40.0.0/16")
    keys = entries.GossipKeyCodec(core.address_range)
    core.entries_changed([(peer(2), keys.observer, entries.encode_observer_request(other))], 0.0)
    assert core.status() == (
        f"conflict: h2 ({peer(2)}) uses the IP range 10.40.0.0/16, but this peer is configured for 10.32.0.0/24; "
        "start all peers with the same --ipalloc-range"
    )


def test_records_that_contradict_each_other_are_shown_until_one_follows() -> None:
    core = two()
    keys, ring = (
        entries.GossipKeyCodec(core.address_range),
        core.ownership.initial_allocation.ring_id if core.ownership else b"",
    )
    block = AddressBlock(core.address_range.start + 128, 128)
    for owner in (2, 3):
        record = OwnedRange(block, peer(owner), 5, peer(owner))
        core.entries_changed([(peer(owner), keys.range_key(block), entries.encode_range(ring, record))], 1.0)
    assert core.view().conflicts == (
        f"10.32.0.128/25 was given to {peer(3)} and to h2 ({peer(2)}) concurrently; {peer(3)} owns it now",
    )
    later = OwnedRange(block, peer(2), 6, peer(3))
    core.entries_changed([(peer(3), keys.range_key(block), entries.encode_range(ring, later))], 2.0)
    assert core.view().conflicts == ()


def test_malformed_entries_are_dropped_individually_and_counted() -> None:
    core = two()
    keys = entries.GossipKeyCodec(core.address_range)
    good = AddressBlock(core.address_range.start + 192, 64)
    ring = core.ownership.initial_allocation.ring_id if core.ownership else b""
    record = OwnedRange(good, peer(3), 1, peer(2))
    core.entries_changed(
        [
            (peer(2), keys.initial, b"\xc1"),
            (peer(2), keys.range_key(good)[:-1] + b"\xff", b"x"),
            (peer(2), b"unknown", b"x"),
            (peer(2), keys.range_key(good), entries.encode_range(ring, record)),
        ],
        1.0,
    )
    assert core.refused == {MALFORMED_ENTRY: 2}
    assert core.ownership is not None
    assert core.ownership.ring.range_at(good.start).owner == peer(3)
    assert core.handle_unicast(peer(2), b"\xc1", 1.0) == []
    assert core.refused[MALFORMED_MESSAGE] == 1


def test_unsolicited_grant_is_ignored() -> None:
    core = two()
    assert core.ownership is not None
    given = OwnedRange(AddressBlock(core.address_range.start + 128, 128), peer(1), 9, peer(2))
    core.handle_unicast(
        peer(2), encode(core.address_range, core.ownership.initial_allocation.ring_id, SpaceGrant(7, (given,))), 1.0
    )
    assert core.refused == {UNSOLICITED: 1}
    assert core.ownership.address_count_of(peer(1)) == 128


def test_hints_are_coarse_and_rate_limited() -> None:
    cluster = seeded(2)
    wait(cluster, 5)
    before = cluster[1].counter
    for number in range(60):
        allocated(cluster, 1, f"c{number}", within=0.02)
    wait(cluster, 5)
    assert cluster[1].counter[1] - before[1] <= 2


def test_space_is_requested_from_peers_that_have_some() -> None:
    """Host 1 has nothing free, and its hint says so."""
    cluster = seeded(2, [ObserverMode()])
    for number in range(1, 128):
        claimed(cluster, 1, f"c{number}", f"10.32.0.{number}/24", within=0.1)
    wait(cluster, 5)
    for number in range(10):
        assert allocated(cluster, 3, f"d{number}", within=0.2).startswith("10.32.0.")
    assert status(cluster, 3) == "ready"
