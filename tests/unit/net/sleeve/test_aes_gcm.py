"""The C library's AES-256-GCM across datagram boundaries, compared with the `cryptography` package."""

import ctypes
import os
import random
from collections.abc import Iterator

import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from tests.unit.net.sleeve.ends import need_library
from weave.net.sleeve.io import fast_path

TAG_BYTES = 16
LENGTHS = [*range(400), 1_440, 16_000, 64_388, 65_983]
SIZES = [512, 1_372, 1_452, 1_472, 8_972, 65_507]
_pointer, _number, _bytes = ctypes.c_void_p, ctypes.c_uint32, ctypes.c_char_p


class Ciphers:
    """One key in both directions."""

    def __init__(self, key: bytes) -> None:
        need_library()
        self._library = library = ctypes.CDLL(str(fast_path.LIBRARY))
        for name, result, *arguments in (
            ("load", ctypes.c_bool),
            ("create", _pointer),
            ("destroy", None, _pointer),
            ("set_key", ctypes.c_bool, _pointer, _bytes, ctypes.c_bool),
            ("seal", ctypes.c_bool, _pointer, _bytes, _bytes, _number, _pointer, _number),
            ("open", ctypes.c_bool, _pointer, _bytes, _bytes, _number, _number, _pointer),
        ):
            function = getattr(library, f"aes_gcm_{name}")
            function.restype, function.argtypes = result, arguments
        assert library.aes_gcm_load(), "libcrypto.so.3 is missing"
        self._sealer, self._opener = library.aes_gcm_create(), library.aes_gcm_create()
        assert library.aes_gcm_set_key(self._sealer, key, True)
        assert library.aes_gcm_set_key(self._opener, key, False)

    def seal(self, nonce: bytes, plain: bytes, datagrams: bytes, size: int) -> bytes:
        """Return the datagrams, whose headers are given, with the ciphertext and one guard byte."""
        buffer = ctypes.create_string_buffer(datagrams, len(datagrams) + 1)
        assert self._library.aes_gcm_seal(self._sealer, nonce, plain, len(plain), buffer, size)
        return buffer.raw

    def open(self, nonce: bytes, datagrams: bytes, size: int, length: int) -> bytes | None:
        """Return the plaintext and one guard byte; None if the datagrams are not authentic."""
        buffer = ctypes.create_string_buffer(length + 1)
        return buffer.raw if self._library.aes_gcm_open(self._opener, nonce, datagrams, size, length, buffer) else None

    def close(self) -> None:
        for context in (self._sealer, self._opener):
            self._library.aes_gcm_destroy(context)


@pytest.fixture
def ciphers() -> Iterator[tuple[AESGCM, Ciphers]]:
    key = os.urandom(32)
    native = Ciphers(key)
    yield AESGCM(key), native
    native.close()


def cut(header: bytes, sealed: bytes, size: int) -> bytes:
    """Return the datagrams of a unit; only the first header matters."""
    room = size - len(header)
    return b"".join(
        (header if not at else b"another header..") + sealed[at : at + room] for at in range(0, len(sealed), room)
    )


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
def test_texts_of_every_length_are_sealed_and_opened(ciphers: tuple[AESGCM, Ciphers], size: int) -> None:
    python, local = ciphers
    for length in LENGTHS if size == SIZES[0] else [*range(size - 200, size + 200), *LENGTHS[-4:]]:
        nonce, header, plain = os.urandom(12), os.urandom(16), os.urandom(min(length, LENGTHS[-1]))
        datagrams = cut(header, python.encrypt(nonce, plain, header), size)
        assert local.seal(nonce, plain, cut(header, bytes(len(plain) + TAG_BYTES), size), size) == datagrams + b"\0"
        assert local.open(nonce, datagrams, size, len(plain)) == plain + b"\0"


def test_one_changed_bit_anywhere_is_noticed(ciphers: tuple[AESGCM, Ciphers]) -> None:
    python, local = ciphers
    rng = random.Random(1)
    for length in [*range(300), 2_000]:
        nonce, header = os.urandom(12), os.urandom(16)
        datagrams = cut(header, python.encrypt(nonce, os.urandom(length), header), 65_507)
        assert local.open(nonce, datagrams, 65_507, length)
        assert not local.open(_changed(nonce, rng.randrange(12), rng), datagrams, 65_507, length)
        for at in (rng.randrange(16), rng.randrange(16, len(datagrams)), len(datagrams) - 1 - rng.randrange(TAG_BYTES)):
            assert not local.open(nonce, _changed(datagrams, at, rng), 65_507, length)


def _changed(data: bytes, at: int, rng: random.Random) -> bytes:
    return data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]
