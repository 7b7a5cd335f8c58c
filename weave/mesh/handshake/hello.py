"""The hello message: the encrypted description of a peer that is exchanged in the handshake.

The hello is a map with string keys. Unknown keys are kept in `features`, so that a mesh can be upgraded one host at a
time. Later versions may add keys, but must never change the meaning of an existing key.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields

from weave.errors import LocalError
from weave.mesh.keys.identity import PUBLIC_IDENTITY_BYTES, PublicIdentity, decode_identity
from weave.schema import BOOL, COUNT, PORT, Key, Record, binary, integer, text
from weave.wire import Plain, expect_map, pack, unpack

MAX_HELLO_BYTES = 2048
"""The maximum size of a hello. Current hellos have about 300 bytes; the rest is headroom for later versions."""
MAX_HELLO_ITEMS = 64
MAX_NICKNAME_CHARACTERS = 255


@dataclass(frozen=True, slots=True)
class Hello:
    """The description that a peer sends of itself in the handshake."""

    identity: PublicIdentity
    nickname: str
    uid: int
    """A random per-process id that distinguishes a restarted peer, or two machines with one identity."""
    protocol_min: int
    protocol_max: int
    control_port: int
    """The TCP port on which this peer accepts connections."""
    trusts_remote: bool
    """Whether the sender's trusted subnets contain the receiver's address, so that traffic may be unencrypted."""
    features: Mapping[str, Plain] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Encode the hello; raise `LocalError` if it is too long, or if a feature name collides with a field name."""
        known = _HELLO.to_map(self)
        if clash := known.keys() & self.features.keys():
            raise LocalError(f"a feature cannot be named {min(clash)}, because the hello has a field of that name")
        encoded = pack({**known, **{key: self.features[key] for key in sorted(self.features)}})
        if len(encoded) > MAX_HELLO_BYTES:
            raise LocalError(
                f"the hello has {len(encoded)} bytes, over the limit of {MAX_HELLO_BYTES}; shorten the nickname"
            )
        return encoded

    @classmethod
    def decode(cls, data: bytes) -> Hello:
        """Decode the remote peer's hello; raise `WireError` or `IdentityError` if it is invalid."""
        received = expect_map(unpack(data, max_bytes=MAX_HELLO_BYTES, max_items=MAX_HELLO_ITEMS), "a hello")
        unknown = {key: received[key] for key in sorted(received.keys() - _FIELDS)}
        return _HELLO.from_map(received, features=unknown)


_HELLO = Record(
    Hello,
    keyless=("features",),
    identity=Key("identity", binary(size=PUBLIC_IDENTITY_BYTES).convert(decode_identity, PublicIdentity.encode)),
    nickname=Key("nickname", text(MAX_NICKNAME_CHARACTERS)),
    uid=Key("uid", COUNT),
    protocol_min=Key("protocol_min", integer(1, 255)),
    protocol_max=Key("protocol_max", integer(1, 255)),
    control_port=Key("control_port", PORT),
    trusts_remote=Key("trusts_remote", BOOL),
)
_FIELDS = frozenset(f.name for f in fields(Hello)) - {"features"}
