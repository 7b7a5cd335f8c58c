"""SymmetricState (Noise specification, section 5.2): the transcript hash and the chaining key of a handshake.

Everything that either end sends is mixed into `hash`, and every shared secret into the chaining key. So a message
decrypts only if both ends saw the same bytes and have the same secrets.
"""

import hashlib
import hmac

from weave.noise.cipher_state import CipherState
from weave.noise.protocol import HASH_BYTES, KEY_BYTES, NoiseProtocol


class SymmetricState:
    """The symmetric keys of a handshake in progress."""

    __slots__ = ("_chaining_key", "_cipher_state", "_protocol", "hash")

    def __init__(self, protocol: NoiseProtocol) -> None:
        self._protocol = protocol
        name = protocol.name
        self.hash = name.ljust(HASH_BYTES, b"\0") if len(name) <= HASH_BYTES else self._digest(name)
        self._chaining_key = self.hash
        self._cipher_state: CipherState | None = None

    def mix_hash(self, data: bytes) -> None:
        """Mix public bytes into the transcript hash."""
        self.hash = self._digest(self.hash + data)

    def mix_key(self, secret: bytes) -> None:
        """Mix a shared secret into the chaining key and the encryption key."""
        self._chaining_key, key = self._hkdf(secret, 2)
        self._cipher_state = CipherState(self._protocol.cipher, key)

    def mix_key_and_hash(self, secret: bytes) -> None:
        """Mix in a pre-shared key (section 9)."""
        self._chaining_key, mixed, key = self._hkdf(secret, 3)
        self.mix_hash(mixed)
        self._cipher_state = CipherState(self._protocol.cipher, key)

    def encrypt_and_hash(self, plaintext: bytes) -> bytes:
        """Encrypt the data if a key is set, and mix the result into the transcript hash."""
        state = self._cipher_state
        ciphertext = plaintext if state is None else state.encrypt(plaintext, self.hash)
        self.mix_hash(ciphertext)
        return ciphertext

    def decrypt_and_hash(self, ciphertext: bytes) -> bytes:
        """Decrypt received bytes and mix them into the hash; raise `NoiseError` if they do not authenticate."""
        state = self._cipher_state
        plaintext = ciphertext if state is None else state.decrypt(ciphertext, self.hash)
        self.mix_hash(ciphertext)
        return plaintext

    @property
    def has_key(self) -> bool:
        """Return whether an encryption key has been derived, so that further handshake payloads are encrypted."""
        return self._cipher_state is not None

    def split(self) -> tuple[CipherState, CipherState]:
        """Return the two cipher states: initiator to responder, and responder to initiator."""
        first, second = self.split_keys()
        return CipherState(self._protocol.cipher, first), CipherState(self._protocol.cipher, second)

    def split_keys(self) -> tuple[bytes, bytes]:
        """Return the two raw transport keys, for callers that manage nonces themselves."""
        first, second = self._hkdf(b"", 2)
        return first, second

    def copy(self) -> SymmetricState:
        """Return a copy of the state, for trying a candidate pre-shared key."""
        twin = SymmetricState.__new__(SymmetricState)
        twin._protocol = self._protocol
        twin._chaining_key = self._chaining_key
        twin.hash = self.hash
        twin._cipher_state = self._cipher_state
        return twin

    def _digest(self, data: bytes) -> bytes:
        return hashlib.new(self._protocol.hash.hashlib_name, data).digest()

    def _hkdf(self, secret: bytes, outputs: int) -> tuple[bytes, ...]:
        """Derive two or three keys with HKDF (section 4.3)."""
        algorithm = self._protocol.hash.hashlib_name
        temporary = hmac.digest(self._chaining_key, secret, algorithm)
        keys: list[bytes] = []
        for index in range(1, outputs + 1):
            keys.append(hmac.digest(temporary, (keys[-1] if keys else b"") + bytes([index]), algorithm))
        return tuple(key[:KEY_BYTES] for key in keys)
