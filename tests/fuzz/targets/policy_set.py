"""What another router publishes about the policy set. Allowed: sets and chunks that survive the wire."""

import zlib
from contextlib import suppress

from weave.features.policy.policy_set.gossip import CHUNKS, Chunk, decode_confirmations, decode_set, encode_set
from weave.features.policy.policy_set.state import Author, PolicySet, apply_change, merge
from weave.wire import WireError, pack, unpack


def target(data: bytes) -> None:
    for encoded in (data, zlib.compress(data)):
        with suppress(WireError):
            policies = decode_set(encoded)
            assert decode_set(encode_set(policies)).manifests().keys() == merge(policies, policies).manifests().keys()
    with suppress(WireError):
        chunk = CHUNKS.decode(CHUNKS.decode_key(data[:2]), data[2:])
        assert CHUNKS.encode(chunk) == data[2:]
    with suppress(WireError):
        if (listed := decode_confirmations(unpack(data))) is not None:
            assert decode_confirmations(listed.encode()) == listed


_SET = encode_set(apply_change(PolicySet(), {"NetworkPolicy shop/db": "{}"}, Author(7, "h1"), 1_700_000_000))
SEEDS: list[bytes] = [
    _SET,
    zlib.decompress(_SET),
    b"\0\1" + CHUNKS.encode(Chunk(bytes(8), 2, b"data")),
    pack([2, bytes(8), [7, 9]]),
]
