"""The Noise protocols in use: their patterns, ciphers and hashes (Noise specification, sections 7, 9 and 12).

    XXpsk3                          IKpsk2
      -> e                            <- s   (known beforehand)
      <- e, ee, s, es                 ...
      -> s, se, psk                   -> e, es, s, ss
                                      <- e, ee, se, psk

In both, `psk` is the last token of its message. So only the payload depends on the pre-shared key. The receiver can
therefore try several keys, and can distinguish a wrong key from a damaged message.
"""

import enum
import struct
from dataclasses import dataclass

from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305

MAX_MESSAGE_BYTES = 65535
"""The longest Noise message (section 3)."""
TAG_BYTES = 16
KEY_BYTES = 32
HASH_BYTES = 32
"""The output size of both hash functions."""


class NoisePatternToken(enum.Enum):
    """One step of a handshake message."""

    E = "e"
    S = "s"
    EE = "ee"
    ES = "es"
    SE = "se"
    SS = "ss"
    PSK = "psk"


@dataclass(frozen=True, slots=True)
class HandshakePattern:
    """A handshake pattern: the initiator writes messages 0, 2, …, the responder 1, 3, …"""

    name: str
    is_responder_key_known: bool
    messages: tuple[tuple[NoisePatternToken, ...], ...]

    def __post_init__(self) -> None:
        for tokens in self.messages:
            assert NoisePatternToken.PSK not in tokens[:-1], "psk must be the last token of its message"


@dataclass(frozen=True, slots=True)
class Cipher:
    """An AEAD, and how it encodes a 64-bit counter as a 96-bit nonce (sections 12.3 and 12.4)."""

    name: str
    aead: type[AESGCM] | type[ChaCha20Poly1305]
    nonce_format: struct.Struct


@dataclass(frozen=True, slots=True)
class Hash:
    """A hash function, with its name in Noise and its name in `hashlib`."""

    name: str
    hashlib_name: str


@dataclass(frozen=True, slots=True)
class NoiseProtocol:
    """A pattern with a cipher and a hash function; both peers must use the same combination."""

    pattern: HandshakePattern
    cipher: Cipher
    hash: Hash

    @property
    def name(self) -> bytes:
        """Return the Noise protocol name, such as `Noise_XXpsk3_25519_AESGCM_SHA256`."""
        return f"Noise_{self.pattern.name}_25519_{self.cipher.name}_{self.hash.name}".encode()


_E, _S, _EE, _ES, _SE, _SS, _PSK = NoisePatternToken

XXPSK3 = HandshakePattern("XXpsk3", is_responder_key_known=False, messages=((_E,), (_E, _EE, _S, _ES), (_S, _SE, _PSK)))
IKPSK2 = HandshakePattern("IKpsk2", is_responder_key_known=True, messages=((_E, _ES, _S, _SS), (_E, _EE, _SE, _PSK)))

AES_GCM = Cipher("AESGCM", AESGCM, struct.Struct(">4xQ"))

SHA256 = Hash("SHA256", "sha256")
