"""Which peers the gossip channel `ipam` still needs."""

from ipaddress import ip_network

import pytest

from tests.unit.ipam.cluster import peer
from weave.ipam.blocks import AddressBlock, AllocationRange
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.bootstrap.paxos import Vote
from weave.ipam.encoding.codec import encode_initial_allocation, encode_vote
from weave.ipam.encoding.entries import GossipKeyCodec, encode_free_space, encode_range
from weave.ipam.retention import peers_to_retain
from weave.ipam.ring import OwnedRange
from weave.model.names import PeerName

NETWORK = ip_network("10.32.0.0/24")
KEYS = GossipKeyCodec(AllocationRange(NETWORK))
INITIAL = InitialAllocation.divide_among(NETWORK, [peer(1), peer(2)])
SHARE_OF_2 = AddressBlock(int(NETWORK.network_address) + 128, 128)
Entry = tuple[PeerName, bytes, bytes]


def seed(publisher: int) -> Entry:
    return peer(publisher), KEYS.initial, encode_initial_allocation(INITIAL)


def record(publisher: int, *, owner: int, version: int, writer: int) -> Entry:
    range_ = OwnedRange(SHARE_OF_2, peer(owner), version, peer(writer))
    return peer(publisher), KEYS.range_key(SHARE_OF_2), encode_range(INITIAL.ring_id, range_)


HINT = (peer(9), KEYS.hint, encode_free_space(INITIAL.ring_id, 0))
VOTE = (peer(9), KEYS.vote, encode_vote(NETWORK, Vote(expected_voter_count=2)))
HANDOVER = record(2, owner=3, version=1, writer=2)
CONFIRMED = record(3, owner=3, version=1, writer=2)


@pytest.mark.parametrize(
    ("entries", "needed"),
    [
        pytest.param([seed(1), HINT], [1, 2], id="owners of the initial allocation"),
        pytest.param([seed(1), HANDOVER], [1, 2, 3], id="only copy of a handover"),
        pytest.param([seed(1), HANDOVER, CONFIRMED], [1, 3], id="confirmed handover"),
        pytest.param([seed(1), CONFIRMED, record(1, owner=1, version=101, writer=1)], [1], id="takeover"),
        pytest.param([seed(number) for number in (5, 6, 7, 8)], [1, 2, 5, 6, 7], id="copies of the seed"),
        pytest.param([VOTE], [9], id="vote of an open election"),
        pytest.param([seed(1), VOTE], [1, 2], id="vote of a decided election"),
        pytest.param([(peer(9), b"future", b""), (peer(8), KEYS.hint, b"?")], [8, 9], id="unknown entries"),
    ],
)
def test_needed_peers(entries: list[Entry], needed: list[int]) -> None:
    assert peers_to_retain(entries) == peers_to_retain(reversed(entries)) == set(map(peer, needed))
