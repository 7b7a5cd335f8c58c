"""The cipher and the hash that weave does not use. With them, all published test vectors apply."""

import struct

from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305

from weave.noise.protocol import Cipher, Hash

CHACHA_POLY = Cipher("ChaChaPoly", ChaCha20Poly1305, struct.Struct("<4xQ"))
BLAKE2S = Hash("BLAKE2s", "blake2s")
