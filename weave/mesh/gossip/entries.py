"""Entries, the unit of replicated state. Each entry is written and signed by one owner.

An entry is never changed, only replaced by one with a higher version. A version has the owner's incarnation (restart
count) in the upper bits and a counter in the lower 32 bits, so entries written after a restart replace older ones.
A value of None is a tombstone. The entry under `MIN_VERSION_KEY` is the owner's floor: it deletes the owner's other
entries in the channel, up to and including the floor's version. `Signer` and `SignatureVerifier` keep cryptography out
of this module.
"""

from dataclasses import dataclass, field
from hashlib import blake2b
from typing import Protocol

from weave import wire
from weave.model.names import PeerName, peer_name_to_bytes

MIN_VERSION_KEY = b""
INCARNATION_SHIFT = 32
SIGNATURE_BYTES = 64
"""The size of an Ed25519 signature."""
_CONTEXT = "weave mesh entry 1"


class Signer(Protocol):
    """Signs with the private key of this peer."""

    def sign(self, data: bytes) -> bytes:
        """Return the signature of `data`."""
        ...


class SignatureVerifier(Protocol):
    """Checks the identities and signatures of other peers."""

    def verify(self, identity: bytes, signature: bytes, data: bytes) -> bool:
        """Return whether the owner of the encoded `identity` signed `data`."""
        ...

    def name_of(self, identity: bytes) -> PeerName:
        """Return the name derived from an encoded identity; raise `RemoteError` if it is invalid."""
        ...


@dataclass(frozen=True, slots=True)
class GossipEntry:
    """A gossip entry: the value that one peer published for one key, with its version."""

    owner: PeerName
    key: bytes
    version: int
    value: bytes | None
    signature: bytes
    digest: int = field(init=False, compare=False, repr=False)
    """A 64-bit hash of the entry without its signature. A replica's hash is the XOR of its entry hashes."""
    size_bytes: int = field(init=False, compare=False, repr=False)
    """The approximate number of bytes in a message."""

    def __post_init__(self) -> None:
        hashed = blake2b(self.key, digest_size=8)
        hashed.update(b"%s%d;%d;" % (self.owner.encode(), self.version, len(self.key)))
        hashed.update(b"-" if self.value is None else b"+" + self.value)
        object.__setattr__(self, "digest", int.from_bytes(hashed.digest(), "big"))
        object.__setattr__(self, "size_bytes", size_of(self.key, self.value, len(self.signature)))


@dataclass(frozen=True, slots=True)
class ChannelChange:
    """Notifies listeners of the new value of a peer's key; None means that the key was deleted."""

    owner: PeerName
    key: bytes
    value: bytes | None


def size_of(key: bytes, value: bytes | None, signature_bytes: int) -> int:
    """Return the approximate encoded size of a gossip entry in bytes."""
    return len(key) + len(value or b"") + signature_bytes + 16


def supersedes(new: GossipEntry, stored: GossipEntry) -> bool:
    """Return whether the entry `new` replaces the entry `stored`. The higher version wins; the value breaks ties."""
    if new.version != stored.version:
        return new.version > stored.version
    return _tie_break_key(new) > _tie_break_key(stored)


def entry_bytes_to_sign(channel: str, owner: PeerName, key: bytes, version: int, value: bytes | None) -> bytes:
    """Return the bytes that the owner signs: the whole entry and the name of its channel."""
    return wire.pack([_CONTEXT, channel, peer_name_to_bytes(owner), key, version, value])


def write_entry(
    channel: str, owner: PeerName, key: bytes, version: int, value: bytes | None, signer: Signer
) -> GossipEntry:
    """Return a new signed entry of this peer."""
    return GossipEntry(
        owner, key, version, value, signer.sign(entry_bytes_to_sign(channel, owner, key, version, value))
    )


def _tie_break_key(entry: GossipEntry) -> tuple[bool, bytes]:
    """Return the sort key that breaks a tie between entries of the same version. Only equal values sort equal."""
    return entry.value is not None, entry.value or b""
