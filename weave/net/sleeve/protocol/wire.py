"""Encode and decode the sleeve's datagrams (docs/dev/wire-formats.md). No I/O.

    fragments and control   0 kind · 1 total · 2 index · 3 zero · 4 receiver (u32) · 8 counter (u64) · 16 sealed
    initiation              0 kind · 4 sender (u32)  · 8 Noise message 1 · tag 1 (16) · tag 2 (16)
    response                0 kind · 4 sender · 8 receiver · 12 Noise message 2 · tag 1 (16)
    cookie                  0 kind · 4 receiver · 8 nonce (12) · sealed cookie (32)
    relayed                 0 kind · 1 hops left · 2 zeros · 4 to (8) · 12 from (8) · 20 any of the above
    NAT keepalive           0 kind · 1 zeros (16)

Each field is shown as `offset name (type, or size in bytes)`. `total` and `index` number the fragments of a frame
batch; `sender` and `receiver` are session indexes; *sealed* means encrypted and authenticated. `tag 1` and `tag 2` are
the names of two authentication tags, whose offsets are not shown. Integers are little-endian. The plaintext of a
control datagram starts with its type; padding at the end is ignored.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass
from enum import IntEnum, StrEnum
from hashlib import blake2s
from ipaddress import IPv4Address, IPv6Address
from struct import Struct
from typing import NewType

from weave.errors import RemoteError
from weave.model.addresses import IPAddress, ip_address, unmap_ipv4
from weave.net.sleeve import limits

Key = NewType("Key", bytes)
"""The static public key of a peer, which identifies the peer in the sleeve."""
Address = tuple[str, int]
"""Host and UDP port, as sockets take them; or the result of `relay_pseudo_address`, for a relayed peer."""


class DatagramType(IntEnum):
    """The first byte of a datagram."""

    DATA = 1
    CONTROL = 2
    INITIATION = 3
    RESPONSE = 4
    COOKIE = 5
    RELAYED = 6
    NAT_KEEPALIVE = 7


class ControlType(IntEnum):
    """The first byte inside a control datagram."""

    PROBE = 1
    ECHO = 2
    NACK = 3
    LOCATE = 4
    HINT = 5


HEADER = Struct("<BBBxIQ")
HEADER_BYTES = HEADER.size
NAT_KEEPALIVE_DATAGRAM = bytes([DatagramType.NAT_KEEPALIVE]) + bytes(HEADER_BYTES)
"""The shortest datagram that a receiver does not count as truncated."""
INITIATION_HEAD = Struct("<B3xI")
RESPONSE_HEAD = Struct("<B3xII")
RELAY_HEAD = Struct("<BB2x8s8s")
RELAY_BYTES = RELAY_HEAD.size
SHORT_BYTES = 8
_VIA = "~"
COOKIE_HEAD = Struct("<B3xI12s32s")
RECORD_LENGTH = Struct("<I")
RECORD_HEAD = RECORD_LENGTH.size
TAG_BYTES = 16
"""The length of an AES-GCM tag and of the keyed handshake tags."""
KEY_BYTES = 32
NOISE_1_BYTES = 96
NOISE_2_BYTES = 48
INITIATION_BYTES = INITIATION_HEAD.size + NOISE_1_BYTES + 2 * TAG_BYTES
RESPONSE_BYTES = RESPONSE_HEAD.size + NOISE_2_BYTES + TAG_BYTES
_record_length = RECORD_LENGTH.unpack_from
_PROBE = Struct("<BBHIQ")
_ECHO = Struct("<BBHI16sH")
_SUPPORTS_TRIALS = 1
_TRIAL = 2
_IDLE = 4
_SUPPORTS_ECN = 8
"""Flags of probes and echoes."""
_NACK_ITEM = Struct("<QB")
_HINT = Struct("<B32s16sH")
_LOCATE = Struct("<B32s")
_MAPPED = b"\0" * 10 + b"\xff\xff"


class DropReason(StrEnum):
    """Why a datagram was dropped. The values are stable label values of the metric `weave_sleeve_events_total`."""

    INITIATION_LENGTH = "an initiation has the wrong length"
    INITIATION_MAC = "an initiation comes from somebody without the password"
    INITIATION_REPLAYED_OR_RATE_LIMITED = "an initiation came twice, or too many came"
    INITIATION_FROM_UNKNOWN_PEER = "an initiation comes from a peer that is not known here"
    RESPONSE_LENGTH = "a response has the wrong length"
    RESPONSE_MAC = "a response comes from somebody without the password"
    RESPONSE_UNSOLICITED = "a response belongs to no initiation of ours"
    COOKIE_LENGTH = "a cookie has the wrong length"
    COOKIE_MAC = "a cookie does not authenticate"
    COOKIE_UNSOLICITED = "a cookie belongs to no initiation of ours"
    UNKNOWN_SESSION = "a datagram belongs to no session"
    CONTROL_LENGTH = "a control message is too short"
    CONTROL_MAC = "a control message does not authenticate"
    CONTROL_REPLAYED = "a control message came twice"
    CONTROL_EMPTY = "a control message is empty"
    CONTROL_TRUNCATED = "a control message is cut short"
    HINT_WITHOUT_ADDRESS = "a hint names no address"
    NACK_TOO_LONG = "too many units are asked for at once"
    NACK_BITMAP_TOO_LONG = "more fragments are asked for than a unit has"
    BATCH_MAC = "a unit does not authenticate"
    BATCH_REPLAYED = "a unit came twice"
    BATCH_TRUNCATED = "a unit ends within a record"


class SleeveError(RemoteError):
    """A datagram that does not belong to the sleeve's protocol or has invalid content."""


@dataclass(frozen=True, slots=True)
class Probe:
    """An echo request. The datagram is padded to `padded_size_bytes` bytes."""

    padded_size_bytes: int
    sequence: int
    batches_sent: int
    """Number of frame batches sealed so far, so that the receiver accepts their counters after an outage."""
    is_quality_probe: bool = False
    """Marks a path-quality probe: the echo returns on the same path, and the active path does not change."""
    has_idle_flag: bool = False
    """Marks a trial as a request to let the link become idle."""


@dataclass(frozen=True, slots=True)
class ProbeReply:
    """The reply to a probe, with the probe's observed source address."""

    probe_size: int
    sequence: int
    observed_address: Address | None
    is_quality_probe: bool = False
    has_idle_flag: bool = False
    """Confirms a request to let the link become idle."""


@dataclass(frozen=True, slots=True)
class MissingBatch:
    """A NACK entry: a frame batch, and a bitmap of its missing fragments (0 if the whole batch is missing)."""

    batch_counter: int
    missing_mask: int


@dataclass(frozen=True, slots=True)
class Nack:
    """A NACK message, which requests the retransmission of missing frame batches."""

    batches: tuple[MissingBatch, ...]


@dataclass(frozen=True, slots=True)
class PeerAddressRequest:
    """A control message that asks for the last observed address of a peer, for NAT hole punching."""

    peer_public_key: Key


@dataclass(frozen=True, slots=True)
class PeerAddressHint:
    """A control message that reports the last observed address of a peer, for NAT hole punching."""

    peer_public_key: Key
    address: Address


Control = Probe | ProbeReply | Nack | PeerAddressRequest | PeerAddressHint


def encode_control(message: Control) -> bytes:
    """Return the content of a control datagram, without padding."""
    match message:
        case Probe(size, number, sent):
            return _PROBE.pack(ControlType.PROBE, _pack_flags(message), size, number, sent)
        case ProbeReply(size, number, seen_at):
            return _ECHO.pack(ControlType.ECHO, _pack_flags(message), size, number, *_pack_address(seen_at))
        case Nack(batches):
            return bytes([ControlType.NACK, len(batches)]) + b"".join(map(_pack_missing_batch, batches))
        case PeerAddressRequest(key):
            return _LOCATE.pack(ControlType.LOCATE, key)
        case PeerAddressHint(key, address):
            return _HINT.pack(ControlType.HINT, key, *_pack_address(address))


def decode_control(body: bytes) -> Control | None:
    """Decode a control message; return None for an unknown type, and raise `SleeveError` if it is invalid."""
    if not body:
        raise SleeveError(DropReason.CONTROL_EMPTY)
    try:
        match body[0]:
            case ControlType.PROBE:
                _, flags, size, number, sent = _PROBE.unpack_from(body)
                return Probe(size, number, sent, *_unpack_flags(flags))
            case ControlType.ECHO:
                _, flags, size, number, packed, port = _ECHO.unpack_from(body)
                return ProbeReply(size, number, _unpack_address(packed, port), *_unpack_flags(flags))
            case ControlType.NACK:
                return Nack(tuple(_unpack_missing_batches(body)))
            case ControlType.LOCATE:
                return PeerAddressRequest(_LOCATE.unpack_from(body)[1])
            case ControlType.HINT:
                _, key, packed, port = _HINT.unpack_from(body)
                address = _unpack_address(packed, port)
                if address is None:
                    raise SleeveError(DropReason.HINT_WITHOUT_ADDRESS)
                return PeerAddressHint(Key(key), address)
    except (ValueError, ArithmeticError, IndexError, struct.error) as exc:
        raise SleeveError(DropReason.CONTROL_TRUNCATED) from exc
    return None


def relay_pseudo_address(relay: str) -> Address:
    """Return the pseudo-address that represents the path through a relay."""
    return _VIA + relay, 0


def relay_name_of(address: Address) -> str | None:
    """Return the relay's name from the pseudo-address of a relayed path; None for a direct address."""
    return address[0][len(_VIA) :] if address[0].startswith(_VIA) else None


def relay_id_of(key: Key) -> bytes:
    """Return a peer's id for relay headers, which is a short hash of the peer's static key."""
    return blake2s(key, digest_size=SHORT_BYTES, person=b"relay").digest()


def ip_of_address(address: Address) -> IPAddress:
    """Return the host of an address; an IPv4-mapped IPv6 address becomes an IPv4 address."""
    return unmap_ipv4(ip_address(address[0].partition("%")[0]))


def frames_of(batch: memoryview) -> Iterator[memoryview]:
    """Yield the frames of a frame batch, each with its virtio header; raise `SleeveError` if a frame is truncated."""
    start = 0
    end = len(batch)
    while start < end:
        offset = start + RECORD_HEAD
        start = frame_end_offset(batch, start)
        yield batch[offset:start]


def frame_end_offset(batch: memoryview, offset: int) -> int:
    """Return the end offset of the frame at `offset` in a frame batch; raise `SleeveError` if it is truncated."""
    end = offset + RECORD_HEAD
    if end <= len(batch):
        end += _record_length(batch, offset)[0]
    if end > len(batch):
        raise SleeveError(DropReason.BATCH_TRUNCATED)
    return end


def nack_entry_size(batch: MissingBatch) -> int:
    """Return the encoded size of the NACK entry for this frame batch."""
    return _NACK_ITEM.size + _missing_mask_size(batch)


def _pack_flags(message: Probe | ProbeReply) -> int:
    # 4.0.0 sends trials and ECN marks only to a peer that sets these two flags.
    return _SUPPORTS_TRIALS | _SUPPORTS_ECN | _TRIAL * message.is_quality_probe | _IDLE * message.has_idle_flag


def _unpack_flags(flags: int) -> tuple[bool, bool]:
    return bool(flags & _TRIAL), bool(flags & _IDLE)


def _pack_address(address: Address | None) -> tuple[bytes, int]:
    if address is None:
        return bytes(16), 0
    packed = ip_of_address(address).packed
    return (_MAPPED + packed if len(packed) == 4 else packed), address[1]


def _unpack_address(packed: bytes, port: int) -> Address | None:
    if port == 0:
        return None
    if packed.startswith(_MAPPED):
        return str(IPv4Address(packed[12:])), port
    return str(IPv6Address(packed)), port


def _missing_mask_size(batch: MissingBatch) -> int:
    return -(-batch.missing_mask.bit_length() // 8)


def _pack_missing_batch(batch: MissingBatch) -> bytes:
    length = _missing_mask_size(batch)
    return _NACK_ITEM.pack(batch.batch_counter, length) + batch.missing_mask.to_bytes(length, "little")


def _unpack_missing_batches(body: bytes) -> list[MissingBatch]:
    count = body[1]
    offset = 2
    if count > limits.MAX_NACK_ITEMS:
        raise SleeveError(DropReason.NACK_TOO_LONG)
    batches = []
    for _ in range(count):
        counter, length = _NACK_ITEM.unpack_from(body, offset)
        offset += _NACK_ITEM.size
        if length > limits.MAX_FRAGMENTS // 8 or offset + length > len(body):
            raise SleeveError(DropReason.NACK_BITMAP_TOO_LONG)
        batches.append(MissingBatch(counter, int.from_bytes(body[offset : offset + length], "little")))
        offset += length
    return batches
