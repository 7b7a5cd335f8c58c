"""A network claim, a list of removed hosts, and an external name. Allowed: a value that encodes again, `WireError`."""

from contextlib import suppress

from weave.controllers.names.external_names import CODEC
from weave.mesh.members.network_identity import NETWORK_CLAIM, NetworkClaim, RingRef
from weave.mesh.members.removal import FEATURE, listed_peers
from weave.wire import WireError, pack, unpack

NAME = CODEC.decode_key(b"printer 192.0.2.9")


def target(data: bytes) -> None:
    with suppress(WireError):
        claim = NETWORK_CLAIM.from_map(unpack(data))
        assert NETWORK_CLAIM.from_map(unpack(pack(NETWORK_CLAIM.to_map(claim)))) == claim
    with suppress(WireError):
        listed_peers([{FEATURE: unpack(data)}])
    with suppress(WireError, UnicodeDecodeError):  # `GossipTable` translates the latter
        assert CODEC.encode_key(CODEC.decode_key(data)) == data
    with suppress(WireError):
        entry = CODEC.decode(NAME, data)
        assert CODEC.decode(NAME, CODEC.encode(entry)) == entry


SEEDS: list[bytes] = [
    pack(NETWORK_CLAIM.to_map(NetworkClaim(frozenset({RingRef(4, bytes(8), "10.32.0.0/12")}), is_solo=True))),
    pack([bytes(6)]),
    CODEC.encode_key(NAME),
    pack({"v": 1, "e": True}),
]
