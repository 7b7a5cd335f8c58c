"""Derive the sleeve's secrets from the mesh's password, and compute the tags of handshake datagrams. No I/O.

    password key -- HKDF "sleeve" --> pre-shared key of the handshake
                                          +-- BLAKE2s with the receiver's static key --> tag key

One hash with the tag key rejects a sender without the password, before any key exchange is computed.
"""

from collections.abc import Sequence
from hashlib import blake2s
from hmac import compare_digest

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from weave.net.sleeve.protocol.wire import TAG_BYTES, Key

PSK_BYTES = 32
_PERSON = b"sleeve"


def sleeve_psk(mesh_psk: bytes) -> bytes:
    """Return the sleeve's pre-shared key, which is distinct from the key of the mesh's control connections."""
    return HKDF(SHA256(), PSK_BYTES, salt=b"weave 3 sleeve", info=b"psk").derive(mesh_psk)


def derive_auth_tag_key(psk: bytes, receiver: Key) -> bytes:
    """Return the key for the authentication tags of handshake datagrams to the peer with static key `receiver`."""
    return blake2s(receiver, key=psk, person=_PERSON).digest()


def compute_auth_tag(key: bytes, data: bytes | memoryview) -> bytes:
    """Return the authentication tag (keyed hash) of the data."""
    return blake2s(data, key=key, digest_size=TAG_BYTES, person=_PERSON).digest()


def find_auth_tag_key_index(keys: Sequence[bytes], data: bytes, received_tag: bytes) -> int | None:
    """Return the index of the key that verifies the authentication tag, or None."""
    for number, key in enumerate(keys):
        if compare_digest(compute_auth_tag(key, data), received_tag):
            return number
    return None
