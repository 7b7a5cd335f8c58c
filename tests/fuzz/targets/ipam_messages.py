"""What peers may send to the allocator: any unicast payload, any entry of the channel, in any state.

Input: one byte of what it is, two of the length of the key, the key, the value. The core survives, counts what it
refuses, and keeps its invariants. Allowed: nothing is raised.
"""

from ipaddress import ip_network
from random import Random

from weave.ipam.blocks import AddressBlock
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.bootstrap.modes import ConsensusMode, SeedMode
from weave.ipam.bootstrap.paxos import Ballot, Vote
from weave.ipam.core import IpamCore
from weave.ipam.encoding import entries, messages
from weave.ipam.encoding.codec import encode_initial_allocation, encode_vote
from weave.ipam.encoding.messages import (
    PeerRangesRequest,
    PeerRangesResponse,
    RangeHandoverMessage,
    SpaceDenial,
    SpaceDenialReason,
    SpaceGrant,
    SpaceRequest,
)
from weave.ipam.ring import OwnedRange
from weave.model.names import PeerName

RANGE = ip_network("10.32.0.0/24")
ME, OTHER = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")
DIVISION = InitialAllocation.divide_among(RANGE, [ME, OTHER])
RING = DIVISION.ring_id
ENTRY, OWN_ENTRY, MESSAGE = range(3)


def target(data: bytes) -> None:
    if len(data) < 3:
        return
    kind, length = data[0] % 3, int.from_bytes(data[1:3])
    key, value = data[3 : 3 + length], data[3 + length :]
    for core in (founded(), unfounded()):
        if kind == MESSAGE:
            effects = core.handle_unicast(OTHER, key + value, 1.0)
        else:
            effects = core.entries_changed([(ME if kind == OWN_ENTRY else OTHER, key, value)], 1.0)
        assert isinstance(effects, list)
        core.tick(2.0)
        check(core)


def check(core: IpamCore) -> None:
    """Check the allocator's invariants."""
    assert core.status()
    view = core.view()
    if core.ownership is not None:
        assert sum(range_.size for range_ in view.ranges) == RANGE.num_addresses
        assert core.space.free_space.size <= core.space.owned_space.size


def founded() -> IpamCore:
    core = IpamCore(me=ME, range_=RANGE, default_subnet=None, init=SeedMode((ME, OTHER)), rng=Random(1), stored={})
    core.start(0.0)
    core.peers_changed(frozenset({OTHER}), {}, 0.0)
    core.allocate(1, "c1", None, 0.0)
    core.allocate(2, "c2", ip_network("10.32.0.192/26"), 0.0)
    return core


def unfounded() -> IpamCore:
    core = IpamCore(me=ME, range_=RANGE, default_subnet=None, init=ConsensusMode(3), rng=Random(1), stored={})
    core.start(0.0)
    core.peers_changed(frozenset({OTHER}), {}, 0.0)
    core.allocate(1, "c1", None, 0.0)
    return core


def _seed(kind: int, key: bytes, value: bytes = b"") -> bytes:
    return bytes([kind]) + len(key).to_bytes(2) + key + value


def _seeds() -> list[bytes]:
    core = founded()
    address_range, keys = core.address_range, entries.GossipKeyCodec(core.address_range)
    base = address_range.start
    remote, local = (
        OwnedRange(AddressBlock(base + 128, 64), OTHER, 4, OTHER),
        OwnedRange(AddressBlock(base, 32), OTHER, 1, ME),
    )
    vote = Vote(3, True, Ballot(5, OTHER), Ballot(4, OTHER), (ME, OTHER))
    sent = [
        SpaceRequest(7, base + 1, base + 9),
        SpaceGrant(8, (local,)),
        SpaceDenial(9, SpaceDenialReason.IN_USE, "c1", (remote,)),
        PeerRangesRequest(10, OTHER),
        PeerRangesResponse(11, (local, remote)),
        RangeHandoverMessage(12, (local,)),
        SpaceRequest(13, base + 3, base + 5, is_used_by_sender=True),
        PeerRangesResponse(14, (remote,), ((base, base + 2),)),
    ]
    published = [(keys.range_key(each.block), entries.encode_range(RING, each)) for each in (remote, local)]
    published += [
        (keys.initial, encode_initial_allocation(DIVISION)),
        (keys.vote, encode_vote(RANGE, vote)),
        (keys.observer, entries.encode_observer_request(RANGE)),
        (keys.hint, entries.encode_free_space(RING, 5)),
    ]
    return [
        *(_seed(MESSAGE, messages.encode(address_range, RING, message)) for message in sent),
        *(_seed(kind, *entry) for kind in (ENTRY, OWN_ENTRY) for entry in published),
    ]


SEEDS: list[bytes] = _seeds()
