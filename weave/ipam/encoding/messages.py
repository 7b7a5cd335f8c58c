"""The unicast messages of kind `ipam`: requests for space or for a view of the ring, their answers, and handovers.

Each is a list [type, family, ring id, nonce, ...]. An answer has the nonce of its request. Messages may be lost,
repeated or late. Messages of another address family, another ring or a later version are ignored.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum

from weave import wire
from weave.errors import RemoteError
from weave.ipam.blocks import AllocationRange
from weave.ipam.encoding import codec
from weave.ipam.limits import MAX_ENTRIES_PER_MESSAGE, MAX_IDENT_CHARS, MAX_INTERVALS
from weave.ipam.ring import OwnedRange
from weave.model.names import PeerName, peer_name_to_bytes

MAX_NONCE = (1 << 63) - 1
MAX_BYTES = 64 * 1024


class SpaceDenialReason(IntEnum):
    """The reason why a peer denied a request for address space."""

    NONE_FREE = 1
    NOT_OWNER = 2
    IN_USE = 3
    LATER = 4


@dataclass(frozen=True, slots=True)
class SpaceRequest:
    """A request for free address space in the interval from `start_address` to `end_address`."""

    nonce: int
    start_address: int
    end_address: int
    is_used_by_sender: bool = False
    """Whether the sender's containers already use all these addresses."""


@dataclass(frozen=True, slots=True)
class SpaceGrant:
    """A message that grants address ranges to the receiver. The sender has already stored the change of ownership."""

    nonce: int
    ranges: tuple[OwnedRange, ...]


@dataclass(frozen=True, slots=True)
class SpaceDenial:
    """A message that denies a request for address space. `ranges` shows who owns the requested addresses."""

    nonce: int
    reason: SpaceDenialReason
    allocation_owner_id: str = ""
    """The ident (usually a container id) that uses the address, if the reason is `IN_USE`."""
    ranges: tuple[OwnedRange, ...] = ()


@dataclass(frozen=True, slots=True)
class PeerRangesRequest:
    """A request for the receiver's view of the IPAM ranges that `range_owner` owns.

    It is used for takeover, handover and sync.
    """

    nonce: int
    range_owner: PeerName


@dataclass(frozen=True, slots=True)
class PeerRangesResponse:
    """The response to a `PeerRangesRequest`: the IPAM ring records that the responding peer knows."""

    nonce: int
    ranges: tuple[OwnedRange, ...]
    in_use_intervals: tuple[tuple[int, int], ...] = ()
    """Half-open intervals covering the requested peer's in-use addresses, as known to the sender. The intervals may
    include unused addresses.
    """


@dataclass(frozen=True, slots=True)
class RangeHandoverMessage:
    """A message that hands a leaving peer's address ranges to the receiver, which confirms by gossiping the ranges."""

    nonce: int
    ranges: tuple[OwnedRange, ...]


type Message = SpaceRequest | SpaceGrant | SpaceDenial | PeerRangesRequest | PeerRangesResponse | RangeHandoverMessage
_REQUEST, _GRANT, _DENY, _VIEW_REQUEST, _VIEW, _HANDOVER = range(1, 7)
_CARRIERS: tuple[tuple[int, Callable[[int, tuple[OwnedRange, ...]], Message]], ...] = (
    (_GRANT, SpaceGrant),
    (_HANDOVER, RangeHandoverMessage),
)


def encode(address_range: AllocationRange, ring_id: bytes, message: Message) -> bytes:
    """Encode a message."""
    kind, rest = _encode_body(address_range, message)
    return wire.pack([kind, address_range.family, ring_id, message.nonce, *rest])


def decode(address_range: AllocationRange, ring_id: bytes, payload: bytes) -> Message | None:
    """Decode a message; return None if it is not about this ring; raise `RemoteError` if it is invalid."""
    head = wire.expect_list(wire.unpack(payload, max_bytes=MAX_BYTES), "message")
    kind, family, ring, nonce = codec.expect_fields(head, "message", 4)
    if family != address_range.family or ring != ring_id:
        return None
    return _decode_body(address_range, kind, wire.expect_int(nonce, "nonce", 0, MAX_NONCE), head[4:])


def _encode_body(address_range: AllocationRange, message: Message) -> tuple[int, list[wire.Plain]]:
    match message:
        case SpaceRequest():
            bounds = _encode_interval(address_range, message.start_address, message.end_address)
            return _REQUEST, [*bounds, True] if message.is_used_by_sender else bounds
        case SpaceGrant():
            return _GRANT, [_encode_ranges(address_range, message.ranges)]
        case SpaceDenial():
            return _DENY, [
                int(message.reason),
                message.allocation_owner_id,
                _encode_ranges(address_range, message.ranges),
            ]
        case PeerRangesRequest():
            return _VIEW_REQUEST, [peer_name_to_bytes(message.range_owner)]
        case PeerRangesResponse():
            intervals = [_encode_interval(address_range, *interval) for interval in message.in_use_intervals]
            return _VIEW, [_encode_ranges(address_range, message.ranges), *([intervals] if intervals else [])]
        case RangeHandoverMessage():
            return _HANDOVER, [_encode_ranges(address_range, message.ranges)]


def _decode_body(address_range: AllocationRange, kind: object, nonce: int, rest: Sequence[object]) -> Message | None:
    if kind == _REQUEST:
        low, high = codec.expect_fields(rest, "request for space", 2)
        is_in_use = len(rest) > 2 and wire.expect_bool(rest[2], "use")
        return SpaceRequest(nonce, *_decode_interval(address_range, low, high), is_in_use)
    if kind == _VIEW:
        (ranges,) = codec.expect_fields(rest, "ranges", 1)
        in_use = wire.expect_list(rest[1], "addresses in use", max_len=MAX_INTERVALS) if len(rest) > 1 else []
        return PeerRangesResponse(
            nonce,
            _decode_ranges(address_range, ranges),
            tuple(
                _decode_interval(address_range, *codec.expect_fields(interval, "interval", 2)) for interval in in_use
            ),
        )
    for code, make in _CARRIERS:
        if kind == code:
            (ranges,) = codec.expect_fields(rest, "ranges", 1)
            return make(nonce, _decode_ranges(address_range, ranges))
    if kind == _DENY:
        reason, owner_id, ranges = codec.expect_fields(rest, "denial", 3)
        return SpaceDenial(
            nonce,
            SpaceDenialReason(wire.expect_int(reason, "reason", 1, len(SpaceDenialReason))),
            wire.expect_str(owner_id, "ident", max_len=MAX_IDENT_CHARS),
            _decode_ranges(address_range, ranges),
        )
    if kind == _VIEW_REQUEST:
        (peer,) = codec.expect_fields(rest, "request for a view", 1)
        return PeerRangesRequest(nonce, codec.decode_peer_name(peer))
    return None


def _encode_interval(address_range: AllocationRange, low: int, high: int) -> list[wire.Plain]:
    size = address_range.address_bytes
    return [low.to_bytes(size), high.to_bytes(size + 1)]


def _decode_interval(address_range: AllocationRange, low: object, high: object) -> tuple[int, int]:
    first = int.from_bytes(wire.expect_bytes(low, "first address", size=address_range.address_bytes))
    last = int.from_bytes(wire.expect_bytes(high, "last address", size=address_range.address_bytes + 1))
    if not address_range.start <= first < last <= address_range.end:
        raise RemoteError("invalid IPAM message: addresses are outside the IP allocation range")
    return first, last


def _encode_ranges(address_range: AllocationRange, ranges: Sequence[OwnedRange]) -> list[wire.Plain]:
    return [[codec.encode_block(address_range, range_.block), *codec.encode_range_fields(range_)] for range_ in ranges]


def _decode_ranges(address_range: AllocationRange, value: object) -> tuple[OwnedRange, ...]:
    ranges = []
    for encoded in wire.expect_list(value, "ranges", max_len=MAX_ENTRIES_PER_MESSAGE):
        block, *rest = codec.expect_fields(encoded, "range", 4)
        ranges.append(codec.decode_range(codec.decode_block(address_range, block), rest))
    return tuple(ranges)
