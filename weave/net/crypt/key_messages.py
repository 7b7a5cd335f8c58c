"""The messages of the key exchange, which travel over the mesh. No I/O.

    1 offer    Noise message 1      {"i": incarnation, "n": number, "cur", "spi", "from", "to"}
    2 accept   id of the offer (8)  Noise message 2  {"spi", "from", "to", "why"}
    3 confirm  id of the epoch (8)  MAC (32)
    4 done     id of the epoch (8)  MAC (32)
    5 poke     flags; the lowest bit means that the sender wants IPsec
    6 stale    id of the offer (8)  Noise message 2  {"floor": [incarnation, number]}

Sizes in parentheses are in bytes. The handshake is `Noise_IKpsk2_25519_AESGCM_SHA256`; its prologue contains the names
of both peers. The id of an offer is the first bytes of its ephemeral key, and the id of an epoch (key generation) comes
from the handshake's hash. The incarnation is the router's start counter, and the number counts the offers. `cur` is the
sender's current epoch. `spi` is the SPI with which the sender wants to receive, or 0 for no IPsec. `from` and `to` are
the addresses that the sender uses. `floor` identifies the responder's latest received offer; a new offer must exceed
it. The type byte is not authenticated, so `accept` and `stale` have distinct payloads that cannot be confused.

The only error that decoders raise is `WireError`.
"""

from dataclasses import dataclass, replace
from hashlib import sha256
from hmac import compare_digest, digest

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.crypt.limits import MAX_MESSAGE_BYTES, MAX_REASON_CHARACTERS, MAX_SPI, MIN_SPI
from weave.noise.protocol import AES_GCM, IKPSK2, SHA256, NoiseProtocol
from weave.schema import PACKED_IP, Key, Record, binary, integer, text
from weave.wire import WireError, expect_int, expect_list, expect_map, pack, unpack

PROTOCOL = NoiseProtocol(IKPSK2, AES_GCM, SHA256)
OFFER = 1
ACCEPT = 2
CONFIRM = 3
DONE = 4
POKE = 5
STALE = 6
ID_BYTES = 8
MAX_NUMBER = (1 << 48) - 1
_CONTEXT = b"weave link keys 1\0"


@dataclass(frozen=True, slots=True)
class UnderlayAddressPair:
    """The two underlay addresses of a link, as seen by one peer."""

    own: IPAddress
    other: IPAddress

    def matches_remote_view(self, seen: UnderlayAddressPair | None) -> bool:
        """Return whether the remote peer reports the same two IPs (`seen`), swapped. If so, the path has no NAT."""
        return seen is not None and (seen.own, seen.other) == (self.other, self.own)


@dataclass(frozen=True, slots=True)
class KeyExchangeParameters:
    """One peer's key exchange parameters: its inbound SPI, the IPsec addresses, and counters against replay."""

    inbound_spi: int = 0
    """The SPI for receiving ESP; 0 if the sender does not want ESP."""
    address_pair: UnderlayAddressPair | None = None
    incarnation: int = 0
    sequence: int = 0
    """Increases with every offer of one incarnation."""
    current_epoch_id: bytes = b""
    """The id of the sender's current epoch."""
    esp_unavailable_reason: str = ""
    """The reason why the sender declines IPsec."""


@dataclass(frozen=True, slots=True)
class KeyMessage:
    """A message split into its fields, not yet decrypted."""

    kind: int
    id: bytes
    body: bytes


_PARAMETERS = Record(
    KeyExchangeParameters,
    keyless=("address_pair",),
    incarnation=Key("i", integer(0, MAX_SPI)),
    sequence=Key("n", integer(0, MAX_NUMBER)),
    current_epoch_id=Key("cur", binary(max_len=ID_BYTES)),
    inbound_spi=Key(
        "spi", integer(0, MAX_SPI).require(lambda spi: not 0 < spi < MIN_SPI, "outside the reserved range")
    ),
    esp_unavailable_reason=Key("why", text(MAX_REASON_CHARACTERS, truncates=True)),
)
_ADDRESS_PAIR = Record(UnderlayAddressPair, own=Key("from", PACKED_IP), other=Key("to", PACKED_IP))


def noise_prologue(initiator: PeerName, responder: PeerName) -> bytes:
    """Return the Noise prologue, which must be identical on both peers."""
    return _CONTEXT + f"{initiator} {responder}".encode()


def encode(kind: int, id_: bytes, body: bytes) -> bytes:
    """Encode a key exchange message."""
    return bytes([kind]) + id_ + body


def decode(data: bytes) -> KeyMessage:
    """Split a message into its fields; unknown message kinds are accepted."""
    if not 1 <= len(data) <= MAX_MESSAGE_BYTES:
        raise WireError(f"invalid key exchange message: {len(data)} bytes, expected 1 to {MAX_MESSAGE_BYTES}")
    kind = data[0]
    if kind in (ACCEPT, CONFIRM, DONE, STALE):
        if len(data) <= 1 + ID_BYTES:
            raise WireError("invalid key exchange message: truncated")
        return KeyMessage(kind, data[1 : 1 + ID_BYTES], data[1 + ID_BYTES :])
    if kind == OFFER and len(data) <= ID_BYTES:
        raise WireError("truncated key offer")
    return KeyMessage(kind, data[1 : 1 + ID_BYTES] if kind == OFFER else b"", data[1:])


def epoch_id(handshake_hash: bytes) -> bytes:
    """Return the id of the key generation (epoch) that results from a handshake."""
    return sha256(_CONTEXT + handshake_hash).digest()[:ID_BYTES]


def confirmation_mac(key: bytes, kind: int, id_: bytes) -> bytes:
    """Return the message authentication code of a key confirmation."""
    return digest(key, bytes([kind]) + id_, "sha256")


def has_valid_mac(key: bytes, message: KeyMessage) -> bool:
    """Return whether a key confirmation message is authentic."""
    return compare_digest(message.body, confirmation_mac(key, message.kind, message.id))


def pack_parameters(parameters: KeyExchangeParameters) -> bytes:
    """Encode the key exchange parameters."""
    pair = parameters.address_pair
    return pack(_PARAMETERS.to_map(parameters) | (_ADDRESS_PAIR.to_map(pair) if pair else {}))


def unpack_parameters(data: bytes) -> KeyExchangeParameters:
    """Decode the remote peer's key exchange parameters."""
    body = expect_map(unpack(data), "terms of a link")
    if "from" not in body:
        return replace(_PARAMETERS.from_map(body), inbound_spi=0)
    pair = _ADDRESS_PAIR.from_map(body)
    if pair.own.version != pair.other.version:
        raise WireError("invalid key exchange message: link addresses must be both IPv4 or both IPv6")
    return _PARAMETERS.from_map(body, address_pair=pair)


def pack_min_offer_sequence(min_sequence: tuple[int, int]) -> bytes:
    """Encode the sequence number that the peer's next key offer must exceed, for replay protection."""
    return pack({"floor": list(min_sequence)})


def unpack_min_offer_sequence(data: bytes) -> tuple[int, int]:
    """Decode the sequence number that the next key offer must exceed, for replay protection."""
    body = expect_map(unpack(data), "the answer to a stale offer")
    incarnation, number = expect_list(body.get("floor"), "a floor", size=2)
    return expect_int(incarnation, "an incarnation", high=MAX_SPI), expect_int(number, "a number", high=MAX_NUMBER - 1)
