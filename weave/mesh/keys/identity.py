"""The identity of a peer: a secret seed, two key pairs derived from it, and the name derived from a public key.

    seed (32 secret bytes, kept in the store)
      ├─ HKDF "signing" ─→ Ed25519 key: signs the entries of the peer ──hash──→ the 48-bit name
      └─ HKDF "static"  ─→ X25519 key: authenticates the peer in Noise handshakes
    binding = signature of the signing key over the static key: proves that both belong to one peer

Every signature covers a context string, so that a signature for one purpose is invalid for all others.
Invariant: `PublicIdentity.decode` returns only identities with a valid binding and a usable static key.
"""

import hashlib
from dataclasses import dataclass
from functools import lru_cache

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from weave.errors import LocalError, RemoteError
from weave.model.names import PEER_NAME_BYTES, PeerName, peer_name_from_bytes
from weave.noise.keys import KeyPair, NoiseError

SEED_BYTES = 32
KEY_BYTES = 32
SIGNATURE_BYTES = 64
PUBLIC_IDENTITY_BYTES = KEY_BYTES + KEY_BYTES + SIGNATURE_BYTES

RECORD_CONTEXT = b"weave 3 record"
"""The context of signatures over published entries, and the default of `Identity.sign`."""
_BINDING_CONTEXT = b"weave 3 static key"
_NAME_CONTEXT = b"weave 3 peer name\0"
_LOCALLY_ADMINISTERED = 0x02
_MULTICAST = 0x01
_TEST_KEYS = KeyPair.from_private(bytes(KEY_BYTES))
"""Fixed, non-secret keys for a trial key exchange, which fails if a peer's static key is of low order."""
IDENTITY_CACHE_SIZE = 4096
"""The cache size of `decode_identity`: enough for several meshes, at a few hundred bytes each."""


class IdentityError(RemoteError):
    """A received identity has the wrong length, an invalid key, or an invalid signature of its static key."""


@dataclass(frozen=True, slots=True)
class PublicIdentity:
    """The public keys of a peer. Create instances with `decode`, which verifies them, or with `Identity.public`."""

    signing_key: bytes
    static_key: bytes
    static_key_signature: bytes

    @property
    def name(self) -> PeerName:
        """Return the 48-bit peer name, which is a unicast, locally administered MAC address."""
        raw = bytearray(hashlib.sha256(_NAME_CONTEXT + self.signing_key).digest()[:PEER_NAME_BYTES])
        raw[0] = (raw[0] | _LOCALLY_ADMINISTERED) & ~_MULTICAST & 0xFF
        return peer_name_from_bytes(bytes(raw))

    def verify(self, signature: bytes, data: bytes, context: bytes = RECORD_CONTEXT) -> bool:
        """Return whether the owner of this identity signed `data` with this domain separation context; never raises."""
        try:
            Ed25519PublicKey.from_public_bytes(self.signing_key).verify(
                signature, _prepend_signature_context(context, data)
            )
        except InvalidSignature, ValueError:
            return False
        return True

    def encode(self) -> bytes:
        """Return the 128 bytes of this identity for the wire and the store."""
        return self.signing_key + self.static_key + self.static_key_signature

    @classmethod
    def decode(cls, raw: bytes) -> PublicIdentity:
        """Decode and verify an encoded identity; raise `IdentityError` if it is invalid."""
        if len(raw) != PUBLIC_IDENTITY_BYTES:
            raise IdentityError(f"invalid identity: length {len(raw)}, expected {PUBLIC_IDENTITY_BYTES} bytes")
        identity = cls(raw[:KEY_BYTES], raw[KEY_BYTES : 2 * KEY_BYTES], raw[2 * KEY_BYTES :])
        if not identity.verify(identity.static_key_signature, identity.static_key, _BINDING_CONTEXT):
            raise IdentityError(f"invalid identity of {identity.name}: its static key has no valid signature")
        try:
            _TEST_KEYS.exchange(identity.static_key)
        except NoiseError as exc:
            raise IdentityError(f"the static key of {identity.name} is invalid: a point of low order") from exc
        return identity


decode_identity = lru_cache(maxsize=IDENTITY_CACHE_SIZE)(PublicIdentity.decode)
"""A cached `PublicIdentity.decode`; decoding costs a signature check."""


class KeyVerifier:
    """Check signatures of gossip entries, as the `SignatureVerifier` of `weave.mesh.gossip.entries`."""

    def verify(self, identity: bytes, signature: bytes, data: bytes) -> bool:
        """Return whether the owner of this encoded identity signed `data`."""
        return decode_identity(identity).verify(signature, data)

    def name_of(self, identity: bytes) -> PeerName:
        """Return the name derived from an encoded identity; raise `RemoteError` if it is invalid."""
        return decode_identity(identity).name


def static_key_of(encoded: bytes) -> bytes:
    """Return the X25519 public key in an encoded identity. The caller must have verified the identity."""
    return encoded[KEY_BYTES : 2 * KEY_BYTES]


class Identity:
    """The private keys of a peer: signs its entries and authenticates it in handshakes."""

    __slots__ = ("_signing_key", "public", "static_keys")

    def __init__(self, signing_key: Ed25519PrivateKey, static_keys: KeyPair) -> None:
        self._signing_key = signing_key
        self.static_keys = static_keys
        binding = self.sign(static_keys.public, _BINDING_CONTEXT)
        self.public = PublicIdentity(signing_key.public_key().public_bytes_raw(), static_keys.public, binding)

    @classmethod
    def from_seed(cls, seed: bytes) -> Identity:
        """Derive the key pairs deterministically from a 32-byte secret seed."""
        if len(seed) != SEED_BYTES:
            raise LocalError(f"invalid identity seed: length {len(seed)}, expected {SEED_BYTES} bytes")
        signing_key = Ed25519PrivateKey.from_private_bytes(_derive_key(seed, b"signing"))
        return cls(signing_key, KeyPair.from_private(_derive_key(seed, b"static")))

    @property
    def name(self) -> PeerName:
        """Return the name derived from the public signing key."""
        return self.public.name

    @property
    def static_private(self) -> bytes:
        """Return the X25519 private key, which the user-space tunnel (sleeve) also uses. Never log this key."""
        return self.static_keys.private

    def sign(self, data: bytes, context: bytes = RECORD_CONTEXT) -> bytes:
        """Sign `data` with a domain separation context, and return the signature."""
        return self._signing_key.sign(_prepend_signature_context(context, data))

    def __repr__(self) -> str:
        return f"<Identity {self.name}>"


def _derive_key(seed: bytes, purpose: bytes) -> bytes:
    return HKDF(SHA256(), KEY_BYTES, salt=b"weave 3 identity", info=purpose).derive(seed)


def _prepend_signature_context(context: bytes, data: bytes) -> bytes:
    """Return the bytes to sign: the domain separation context, a zero byte, and the data."""
    assert b"\0" not in context, "a signature context must not contain a zero byte"
    return context + b"\0" + data
