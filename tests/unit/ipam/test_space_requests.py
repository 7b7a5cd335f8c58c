"""A peer counts as awaited until it has denied a space request. Only then does the status call a subnet full."""

from ipaddress import ip_network
from random import Random

from tests.unit.ipam.cluster import peer
from tests.unit.ipam.peer_pair import two
from tests.unit.ipam.scenes import core_of, seeded, wait
from weave.ipam.bootstrap.modes import ObserverMode
from weave.ipam.core import IpamCore
from weave.ipam.encoding.messages import SpaceDenial, SpaceDenialReason, encode
from weave.ipam.limits import SPACE_BACKOFF_MAX_S
from weave.ipam.requests.space_requests import SpaceRequester
from weave.model.names import PeerName

BOUNDS = (0, 256)
A, B = peer(1), peer(2)


def searching() -> SpaceRequester:
    requests = SpaceRequester(Random(1))
    requests.set_intervals_to_request([BOUNDS])
    return requests


def query(requests: SpaceRequester, owner: PeerName, now: float = 0.0) -> int:
    """Send a request to the only owner that has free space, and return the nonce."""
    [step] = requests.advance_searches(lambda _: {owner: 1.0}, now)
    assert step.request is not None
    return step.request.nonce


def test_a_peer_is_awaited_while_a_burst_of_allocations_needs_a_second_grant() -> None:
    cluster = seeded(1, [ObserverMode()])
    wait(cluster, 5)
    for number in range(150):  # the first grant has at most 128 addresses
        cluster.allocate(2, f"c{number}")
    awaited = set()
    for _ in range(1000):
        view = core_of(cluster, 2).view()
        if not view.pending_allocates:
            break
        awaited.add(len(view.awaited))
        wait(cluster, 0.001)
    assert (awaited, view.pending_allocates) == ({1}, ())


def test_a_grant_makes_earlier_denials_obsolete() -> None:
    requests = searching()
    requests.record_reply(A, query(requests, A), granted=False)
    requests.record_reply(B, query(requests, B), granted=True)
    query(requests, A)
    assert requests.peers_yet_to_reply() == {A}


def test_a_peer_that_has_denied_is_awaited_again_only_if_it_may_have_free_space() -> None:
    requests = searching()
    requests.record_reply(A, query(requests, A), granted=False)
    requests.advance_searches(lambda _: {A: 1.0}, 0.0)
    nonce = query(requests, A, SPACE_BACKOFF_MAX_S)
    assert requests.peers_yet_to_reply() == set()
    requests.record_reply(A, nonce, granted=False)
    requests.retry_peers([A], SPACE_BACKOFF_MAX_S)
    query(requests, A, SPACE_BACKOFF_MAX_S)
    assert requests.peers_yet_to_reply() == {A}


def denied(reason: SpaceDenialReason) -> IpamCore:
    """Return an allocator whose only request for space in the other peer's half was denied."""
    core = two()
    core.allocate(1, "c", ip_network("10.32.0.128/25"), 0.0)
    assert core._ring_member is not None
    [(_, nonce)] = core._ring_member.space_requester._sent_requests
    core.handle_unicast(
        B,
        encode(core.address_range, core._ring_member.ownership.initial_allocation.ring_id, SpaceDenial(nonce, reason)),
        0.0,
    )
    return core


def test_a_peer_that_postpones_its_answer_is_still_awaited() -> None:
    assert (denied(SpaceDenialReason.NONE_FREE).view().awaited, denied(SpaceDenialReason.LATER).view().awaited) == (
        (),
        ("h2",),
    )
