"""The affinity entries that move with a VIP, which must survive a round trip."""

from contextlib import suppress

from weave.traffic.vip.connections.affinity import AffinityEntry, decode_affinity, encode_affinity
from weave.wire import WireError


def target(data: bytes) -> None:
    with suppress(WireError):
        assert encode_affinity(decode_affinity(data)) == data


SEEDS: list[bytes] = [encode_affinity([AffinityEntry(b"hash", b"\x80\0\0\1", 1000)])]
