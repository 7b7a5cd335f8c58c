"""The messages on a control connection, and their encoding.

    [type, field, field, ...]      msgpack; further fields are skipped, so that later versions can add some

A message of an unknown type decodes to `UnknownMessage`. An invalid message raises `WireError`. An invalid entry in a
delta is left out and counted, so that the valid ones are still merged.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import batched

from weave import wire
from weave.mesh import limits
from weave.mesh.gossip.channel import OwnerSummary
from weave.mesh.gossip.entries import GossipEntry
from weave.model.names import PEER_NAME_BYTES, PeerName, peer_name_from_bytes, peer_name_to_bytes
from weave.wire import WireError

_U64 = (1 << 64) - 1
_GROUP_OVERHEAD_BYTES = 16


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """A liveness message with the root hashes of all channels; its timestamps measure the round-trip time."""

    timestamp: int
    """The time of the sender's clock, in microseconds."""
    echoed_timestamp: int
    """The echo of the last timestamp that the sender received; 0 if none."""
    echo_delay_us: int
    """The time from receiving the echoed timestamp to sending this message, in microseconds."""
    root_hashes: tuple[tuple[str, int], ...]
    """The root hash of each non-empty gossip channel."""


@dataclass(frozen=True, slots=True)
class Digest:
    """Starts an anti-entropy exchange. Peers are grouped into buckets; each bucket has one hash of their entries."""

    channel: str
    bucket_hashes: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class OwnerSummaryList:
    """An anti-entropy message that summarizes the gossip entries of each peer in the selected hash buckets."""

    channel: str
    bucket_mask: int
    summaries: tuple[OwnerSummary, ...]


@dataclass(frozen=True, slots=True)
class EntryRequest:
    """Requests the gossip entries of the listed peers that are newer than the given versions."""

    channel: str
    known_versions: tuple[tuple[PeerName, int], ...]


@dataclass(frozen=True, slots=True)
class GossipEntryBatch:
    """The gossip entries that one peer published, with the identity that signed them."""

    owner: PeerName
    owner_identity: bytes
    entries: tuple[GossipEntry, ...]


@dataclass(frozen=True, slots=True)
class GossipDelta:
    """A batch of gossip entries. The last batch of an anti-entropy reply also carries the sender's root hash."""

    channel: str
    batches: tuple[GossipEntryBatch, ...]
    root_hash: int | None = None
    malformed_entry_count: int = 0
    """The number of invalid entries that decoding left out; not part of the message."""


def split_delta(delta: GossipDelta) -> Iterator[GossipDelta]:
    """Split a delta into smaller deltas that have the same effect when merged in order."""
    size = limits.MERGE_BATCH_SIZE
    groups = [
        GossipEntryBatch(group.owner, group.owner_identity, entries)
        for group in delta.batches
        for entries in batched(group.entries, size)
    ]
    chosen: list[GossipEntryBatch] = []
    for group in groups:
        if chosen and sum(len(group.entries) for group in chosen) + len(group.entries) > size:
            yield GossipDelta(delta.channel, tuple(chosen))
            chosen = []
        chosen.append(group)
    yield GossipDelta(delta.channel, tuple(chosen), delta.root_hash, delta.malformed_entry_count)


@dataclass(frozen=True, slots=True)
class Unicast:
    """A message for one peer, forwarded hop by hop."""

    source: PeerName
    destination: PeerName
    hop_count: int
    kind: str
    payload: bytes


@dataclass(frozen=True, slots=True)
class Disconnect:
    """The last message on a connection, with the reason for closing it."""

    reason: str


@dataclass(frozen=True, slots=True)
class UnknownMessage:
    """A message of an unknown type, from a later protocol version."""

    type: int


type Message = (
    Heartbeat | Digest | OwnerSummaryList | EntryRequest | GossipDelta | Unicast | Disconnect | UnknownMessage
)

HEARTBEAT, DIGEST, SUMMARY_LIST, WANT, DELTA, UNICAST, DISCONNECT = range(7)


def encode(message: Message) -> bytes:
    """Return the bytes of a message."""
    return wire.pack(_message_to_fields(message))


def _message_to_fields(message: Message) -> list[wire.Plain]:
    match message:
        case Heartbeat():
            roots: list[wire.Plain] = [[name, root] for name, root in message.root_hashes]
            return [HEARTBEAT, message.timestamp, message.echoed_timestamp, message.echo_delay_us, roots]
        case Digest():
            return [DIGEST, message.channel, list(message.bucket_hashes)]
        case OwnerSummaryList():
            rows: list[wire.Plain] = [
                [peer_name_to_bytes(row.owner), row.max_version, row.hash] for row in message.summaries
            ]
            return [SUMMARY_LIST, message.channel, message.bucket_mask, rows]
        case EntryRequest():
            wants: list[wire.Plain] = [[peer_name_to_bytes(owner), above] for owner, above in message.known_versions]
            return [WANT, message.channel, wants]
        case GossipDelta():
            return [
                DELTA,
                message.channel,
                [_entry_batch_to_fields(group) for group in message.batches],
                message.root_hash,
            ]
        case Unicast():
            ends = peer_name_to_bytes(message.source), peer_name_to_bytes(message.destination)
            return [UNICAST, *ends, message.hop_count, message.kind, message.payload]
        case Disconnect():
            return [DISCONNECT, message.reason]
        case UnknownMessage():
            return [message.type]


def _entry_batch_to_fields(group: GossipEntryBatch) -> list[wire.Plain]:
    entries = [[entry.key, entry.version, entry.value, entry.signature] for entry in group.entries]
    return [peer_name_to_bytes(group.owner), group.owner_identity, entries]


def size_of(message: Message) -> int:
    """Return the approximate size of a message in bytes, without encoding it."""
    match message:
        case Heartbeat():
            return 20 + sum(len(name) + 11 for name, _ in message.root_hashes)
        case Digest():
            return 12 + 9 * len(message.bucket_hashes)
        case OwnerSummaryList():
            return 24 + 26 * len(message.summaries)
        case EntryRequest():
            return 12 + 17 * len(message.known_versions)
        case GossipDelta():
            return 24 + sum(size_of_entry_batch(group) for group in message.batches)
        case Unicast():
            return 24 + len(message.kind) + len(message.payload)
        case Disconnect():
            return 4 + len(message.reason)
        case UnknownMessage():
            return 2


def size_of_entry_batch(group: GossipEntryBatch) -> int:
    """Return the approximate encoded size, in bytes, of one peer's group of gossip entries."""
    return _GROUP_OVERHEAD_BYTES + len(group.owner_identity) + sum(entry.size_bytes for entry in group.entries)


def decode(data: bytes) -> Message:
    """Decode a message of another peer; raise `WireError` if it is invalid."""
    fields = wire.expect_list(wire.unpack(data), "message")
    if not fields:
        raise WireError("message is empty")
    kind = wire.expect_int(fields[0], "message type", 0, 255)
    if kind >= len(_DECODERS):
        return UnknownMessage(kind)
    decoder, size = _DECODERS[kind]
    if len(fields) <= size:
        raise WireError(f"message of type {kind} has too few fields: {len(fields) - 1}, expected {size}")
    return decoder(fields)


def _decode_heartbeat(fields: list[object]) -> Message:
    stamp, echo, held = (wire.expect_int(field, "heartbeat time") for field in fields[1:4])
    pairs = [
        _decode_pair(encoded, "root") for encoded in wire.expect_list(fields[4], "roots", max_len=limits.MAX_CHANNELS)
    ]
    roots = tuple((_decode_channel(name), wire.expect_int(root, "root", 0, _U64)) for name, root in pairs)
    return Heartbeat(stamp, echo, held, roots)


def _decode_digest(fields: list[object]) -> Message:
    buckets = wire.expect_list(fields[2], "buckets", size=limits.DIGEST_BUCKETS)
    return Digest(_decode_channel(fields[1]), tuple(wire.expect_int(encoded, "bucket", 0, _U64) for encoded in buckets))


def _decode_summary_list(fields: list[object]) -> Message:
    rows = []
    for encoded in wire.expect_list(fields[3], "summaries", max_len=limits.MAX_OWNERS):
        owner, top, digest = (
            wire.expect_list(encoded, "summary")[:3]
            if _has_min_fields(encoded, 3)
            else _raise_too_few_fields("summary")
        )
        rows.append(OwnerSummary(_decode_owner(owner), _decode_version(top), wire.expect_int(digest, "hash", 0, _U64)))
    return OwnerSummaryList(_decode_channel(fields[1]), wire.expect_int(fields[2], "buckets", 0, _U64), tuple(rows))


def _decode_entry_request(fields: list[object]) -> Message:
    pairs = [
        _decode_pair(encoded, "want") for encoded in wire.expect_list(fields[2], "wants", max_len=limits.MAX_OWNERS)
    ]
    return EntryRequest(
        _decode_channel(fields[1]), tuple((_decode_owner(owner), _decode_version(above)) for owner, above in pairs)
    )


def _decode_delta(fields: list[object]) -> Message:
    groups = []
    malformed = 0
    for encoded in wire.expect_list(fields[2], "groups", max_len=limits.MAX_GROUPS):
        try:
            group, bad = _decode_entry_batch(encoded)
        except WireError:
            malformed += 1
            continue
        groups.append(group)
        malformed += bad
    root = None if fields[3] is None else wire.expect_int(fields[3], "root", 0, _U64)
    return GossipDelta(_decode_channel(fields[1]), tuple(groups), root, malformed)


def _decode_entry_batch(encoded: object) -> tuple[GossipEntryBatch, int]:
    if not _has_min_fields(encoded, 3):
        _raise_too_few_fields("group")
    fields = wire.expect_list(encoded, "group")
    owner = _decode_owner(fields[0])
    identity = wire.expect_bytes(fields[1], "identity", max_len=limits.MAX_IDENTITY_BYTES)
    entries = []
    malformed = 0
    for raw in wire.expect_list(fields[2], "entries", max_len=limits.MAX_ENTRIES_PER_DELTA):
        try:
            entries.append(decode_entry(owner, raw))
        except WireError:
            malformed += 1
    return GossipEntryBatch(owner, identity, tuple(entries)), malformed


def decode_entry(owner: PeerName, raw: object) -> GossipEntry:
    """Decode one of `owner`'s gossip entries from its raw fields; raise `WireError` if the fields are invalid."""
    if not _has_min_fields(raw, 4):
        _raise_too_few_fields("entry")
    fields = wire.expect_list(raw, "entry")
    key = wire.expect_bytes(fields[0], "key", max_len=limits.MAX_KEY_BYTES)
    value = None if fields[2] is None else wire.expect_bytes(fields[2], "value", max_len=limits.MAX_VALUE_BYTES)
    signature = wire.expect_bytes(fields[3], "signature", max_len=limits.MAX_SIGNATURE_BYTES)
    return GossipEntry(owner, key, wire.expect_int(fields[1], "version", 1), value, signature)


def _decode_unicast(fields: list[object]) -> Message:
    return Unicast(
        _decode_owner(fields[1]),
        _decode_owner(fields[2]),
        wire.expect_int(fields[3], "hops", 0, limits.MAX_HOPS),
        wire.expect_str(fields[4], "kind", max_len=limits.MAX_KIND_CHARS),
        wire.expect_bytes(fields[5], "payload", max_len=limits.MAX_PAYLOAD_BYTES),
    )


def _decode_disconnect(fields: list[object]) -> Message:
    return Disconnect(wire.expect_str(fields[1], "reason", max_len=limits.MAX_REASON_CHARS))


_DECODERS = (
    (_decode_heartbeat, 4),
    (_decode_digest, 2),
    (_decode_summary_list, 3),
    (_decode_entry_request, 2),
    (_decode_delta, 3),
    (_decode_unicast, 5),
    (_decode_disconnect, 1),
)


def _decode_channel(value: object) -> str:
    return wire.expect_str(value, "channel", max_len=limits.MAX_CHANNEL_CHARS)


def _decode_version(value: object) -> int:
    return wire.expect_int(value, "version")


def _decode_owner(value: object) -> PeerName:
    return peer_name_from_bytes(wire.expect_bytes(value, "peer name", size=PEER_NAME_BYTES))


def _has_min_fields(value: object, size: int) -> bool:
    return isinstance(value, list) and len(value) >= size


def _decode_pair(value: object, subject: str) -> tuple[object, object]:
    if not _has_min_fields(value, 2):
        _raise_too_few_fields(subject)
    fields = wire.expect_list(value, subject)
    return fields[0], fields[1]


def _raise_too_few_fields(subject: str) -> list[object]:
    raise WireError(f"invalid {subject}: too few fields")
