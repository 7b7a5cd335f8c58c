"""The wire format of the policy set. No I/O.

set       zlib of [[[writer, serial]...], [[name, writer, host, serial, version, time, manifest or nil]...]]
channel   key: the index of a chunk, 2 bytes; value: [digest of the set, number of chunks, chunk of the set]
summary   [version, digest, is complete, is wiped, is enforced, ID], in the peer record; false on a Kubernetes node
list      [version, digest, [ID of a summary...]], in the peer record of the host that has collected the confirmations
"""

import zlib
from collections.abc import Mapping
from dataclasses import dataclass, field

from weave.api.policy_set import MAX_MANIFEST_BYTES
from weave.controllers.lww import ChannelCodec
from weave.features.policy.policy_set.state import DIGEST_BYTES, Author, Edit, PolicySet, rank_edit
from weave.mesh import channels
from weave.mesh.routing.topology import POLICY_STATUS_KEYS
from weave.schema import COUNT, TEXT, binary, integer, list_of, nullable, row, row_of, text
from weave.wire import Plain, WireError, expect_bytes, expect_int, pack, unpack

FEATURE, CONFIRMATIONS_FEATURE = POLICY_STATUS_KEYS
MAX_CONFIRMATIONS = 1024
"""The limit on a list of confirmations, which takes 9 KiB of a peer record."""
CHUNK_BYTES = 30 * 1024
"""The size of a chunk, which must fit into one gossip entry."""
MAX_CHUNKS = 32
MAX_ENCODED_BYTES = MAX_CHUNKS * CHUNK_BYTES
"""The limit on a compressed set, which must fit into one row of the state file."""
MAX_EDITED_BYTES = MAX_ENCODED_BYTES // 2
"""The limit on a compressed set after an edit. It leaves space for the edits of the other side of a partition."""
MAX_DECODED_BYTES = 4 * MAX_MANIFEST_BYTES
MAX_ROWS = 1 << 16
MAX_NAME_CHARACTERS = 600
"""The limit on the name of an object: its kind, its namespace and its own name."""
MAX_COUNT = 1 << 40
"""The limit on a serial number and on a time. The sum of all serial numbers then fits into 64 bits."""
_INDEX_BYTES = 2
_SERIALS = list_of(row(COUNT, integer(1, MAX_COUNT)), MAX_ROWS)
_MANIFEST = nullable(text(MAX_MANIFEST_BYTES))
_EDIT = row(text(MAX_NAME_CHARACTERS), COUNT, TEXT, integer(1), integer(1), integer(0, MAX_COUNT), _MANIFEST)
_SET = row(_SERIALS, list_of(_EDIT, MAX_ROWS))


def encode_set(policies: PolicySet) -> bytes:
    """Encode a policy set."""
    rows: list[Plain] = [
        [name, edit.author.writer, edit.author.host, edit.serial, edit.version, edit.time, edit.manifest]
        for name, edits in sorted(policies.edits.items())
        for edit in edits
    ]
    return zlib.compress(pack([sorted(policies.serials.items()), rows]))


def decode_set(data: bytes) -> PolicySet:
    """Decode a policy set; raise `WireError` if it is invalid."""
    vector, rows = _SET.decode(unpack_compressed(data), "a field of the policy set")
    serials = dict(vector)
    edits: dict[str, set[Edit]] = {}
    for name, writer, host, serial, version, time, manifest in rows:
        if serial > serials.get(writer, 0):
            raise WireError(f"the version vector lacks an edit of {name}")
        edits.setdefault(name, set()).add(Edit(Author(writer, host), serial, version, time, manifest))
    return PolicySet(serials, {name: tuple(sorted(edits[name], key=rank_edit)) for name in sorted(edits)})


def unpack_compressed(data: bytes) -> object:
    """Decode a compressed value within the limits of a set; raise `WireError` if it is invalid."""
    decompressor = zlib.decompressobj()
    try:
        plain = decompressor.decompress(data, MAX_DECODED_BYTES)
    except zlib.error as exc:
        raise WireError(f"cannot decompress the policy set: {exc}") from exc
    if not decompressor.eof:
        raise WireError(f"the policy set is truncated, or has more than {MAX_DECODED_BYTES} bytes")
    return unpack(plain, max_bytes=MAX_DECODED_BYTES, max_items=MAX_ROWS)


@dataclass(frozen=True, slots=True)
class Chunk:
    """A part of an encoded set."""

    digest: bytes
    chunk_count: int
    data: bytes


def split_into_chunks(digest: bytes, encoded: bytes) -> dict[int, Chunk]:
    """Return the chunks of an encoded set, by index."""
    starts = range(0, len(encoded), CHUNK_BYTES)
    return {
        index: Chunk(digest, len(starts), encoded[start : start + CHUNK_BYTES]) for index, start in enumerate(starts)
    }


def join_chunks(chunks: Mapping[int, Chunk]) -> bytes | None:
    """Return the encoded set in one peer's chunks; None while a chunk is missing, or belongs to another set."""
    if (first := chunks.get(0)) is None:
        return None
    indexes = range(first.chunk_count)
    if not all(index in chunks and chunks[index].digest == first.digest for index in indexes):
        return None
    return b"".join(chunks[index].data for index in indexes)


def _decode_index(key: bytes) -> int:
    index = int.from_bytes(expect_bytes(key, "the index of a chunk", size=_INDEX_BYTES))
    return expect_int(index, "the index of a chunk", 0, MAX_CHUNKS - 1)


_CHUNK = row_of(
    Chunk, digest=binary(size=DIGEST_BYTES), chunk_count=integer(1, MAX_CHUNKS), data=binary(max_len=CHUNK_BYTES)
)


def _decode_chunk(index: int, value: bytes) -> Chunk:
    return _CHUNK.require(lambda chunk: index < chunk.chunk_count, "a chunk of the set").unpack(value)


CHUNKS: ChannelCodec[int, Chunk] = ChannelCodec(
    channels.POLICY, lambda index: index.to_bytes(_INDEX_BYTES), _decode_index, _CHUNK.pack, _decode_chunk
)


@dataclass(frozen=True, slots=True)
class ReplicaSummary:
    """What a host advertises about its replica of the set."""

    version: int
    digest: bytes
    is_complete: bool
    is_wiped: bool = False
    """The host has policies, but does not enforce them since `weave-npc --wipe`."""
    is_enforced: bool = False
    """The kernel has the rules of this version."""
    summary_id: int = field(default=0, compare=False)
    """Identifies one advertisement of one router process; 0 until the summary is advertised."""

    def encode(self) -> Plain:
        """Return the value of the feature in the peer record."""
        return [self.version, self.digest, self.is_complete, self.is_wiped, self.is_enforced, self.summary_id]


def decode_summary(feature: object) -> ReplicaSummary | None:
    """Decode the feature in a peer record; None for a peer without a replica, such as a Kubernetes node."""
    match feature:
        case [int(version), bytes(digest), bool(is_complete), bool(is_wiped), bool(is_enforced), int(summary_id), *_]:
            return ReplicaSummary(version, digest, is_complete, is_wiped, is_enforced, summary_id)
        case _:
            return None


@dataclass(frozen=True, slots=True)
class Confirmations:
    """The hosts that enforce one set, each named by the ID of its last advertised summary."""

    version: int
    digest: bytes
    ids: frozenset[int]

    def encode(self) -> Plain:
        """Return the value of the feature in the peer record, or of a host's response."""
        return [self.version, self.digest, sorted(self.ids)]


def decode_confirmations(value: object) -> Confirmations | None:
    """Decode a list of confirmations; None if it is absent or invalid, which confirms nothing."""
    match value:
        case [int(version), bytes(digest), [*ids], *_] if len(ids) <= MAX_CONFIRMATIONS:
            return Confirmations(version, digest, frozenset(number for number in ids if isinstance(number, int)))
        case _:
            return None
