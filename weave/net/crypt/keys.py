"""Derive the keys of encrypted links, and the addresses of peers inside WireGuard. No I/O.

    static key of the identity -- HKDF "wireguard" --> the peer's WireGuard key (published, signed by the identity)
    mesh password's key -- HKDF "pact" --> pre-shared key of the key exchange
                             +-- HKDF, both WireGuard keys --> WireGuard's pre-shared key for two peers
    the two keys that a key exchange produces (Noise `Split`), one for each direction
      +-- HKDF "confirm" --> MAC of the final messages of the exchange
      +-- HKDF "probe"   --> MAC of probes
      +-- HKDF "esp", SPI -> 32 bytes for AES-GCM and 4 bytes of salt

WireGuard has its own key because the kernel reveals that key to every process with CAP_NET_ADMIN. Such a process must
not be able to impersonate the peer in the mesh. The key is derived, not random, so that sessions survive a restart of
the router.
"""

from ipaddress import IPv6Address, IPv6Network

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from weave.model.names import PeerName, peer_name_to_bytes
from weave.noise.keys import KeyPair

KEY_BYTES = 32
ESP_KEY_BYTES = 36
_SALT = b"weave 3 encrypted links"
INNER_NETWORK = IPv6Network("fd77:6561:7665::/48")
"""The addresses of peers inside WireGuard; the bytes after `fd` spell `weave`."""


def wireguard_key_pair(static_private: bytes) -> KeyPair:
    """Derive a peer's WireGuard key pair from its static key.

    The WireGuard private key is clamped (RFC 7748, section 5), so that it equals the clamped copy in the kernel.
    Clamping does not change the public key.
    """
    key = bytearray(_derive_key(static_private, b"wireguard"))
    key[0] &= 0xF8
    key[31] = key[31] & 0x7F | 0x40
    return KeyPair.from_private(bytes(key))


def key_exchange_psk(password_key: bytes) -> bytes:
    """Return the pre-shared key of the key exchange. The mesh handshake uses a different key."""
    return _derive_key(password_key, b"pact")


def wireguard_psk(password_key: bytes, first_key: bytes, second_key: bytes) -> bytes:
    """Derive the WireGuard pre-shared key for two peers from the password key and their public keys, in any order."""
    return _derive_key(password_key, b"wireguard psk" + min(first_key, second_key) + max(first_key, second_key))


def confirmation_key(split_key: bytes) -> bytes:
    """Return the key that authenticates one peer's key confirmation message."""
    return _derive_key(split_key, b"confirm")


def probe_key(split_key: bytes) -> bytes:
    """Return the key that authenticates probes in one direction."""
    return _derive_key(split_key, b"probe")


def esp_key(split_key: bytes, spi: int) -> bytes:
    """Return the cipher key and the salt of an IPsec SA."""
    return _derive_key(split_key, b"esp" + spi.to_bytes(4), ESP_KEY_BYTES)


def inner_address(peer: PeerName) -> IPv6Address:
    """Return a peer's IPv6 address inside the WireGuard tunnel, which is derived from the peer name."""
    return INNER_NETWORK[int.from_bytes(peer_name_to_bytes(peer))]


def _derive_key(secret: bytes, purpose: bytes, size: int = KEY_BYTES) -> bytes:
    return HKDF(SHA256(), size, salt=_SALT, info=purpose).derive(secret)
