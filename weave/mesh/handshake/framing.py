"""The session after a handshake: sends messages as encrypted records, and decrypts received records.

    record:  | length, 2 bytes, big endian | Noise transport message (at most 65,535 bytes)            |
    inside:  | 1 byte: 0 last, 1 more follows | a piece of the message                     | tag, 16 bytes |

A message longer than one record is split; pieces of different messages are never mixed. Each direction replaces its key
after every `REKEY_RECORDS` records. Both ends count them, so this needs no message.
Invariant: after a `FramingError`, a session delivers no further messages.
"""

import struct

from weave.errors import LocalError, RemoteError
from weave.noise.cipher_state import CipherState
from weave.noise.keys import NoiseError
from weave.noise.protocol import MAX_MESSAGE_BYTES as MAX_RECORD_BYTES
from weave.noise.protocol import TAG_BYTES
from weave.wire import MAX_MESSAGE_BYTES

REKEY_RECORDS = 1 << 16
"""The rekey interval in records (at most 4 GB), which limits how much earlier traffic a stolen key decrypts."""
MAX_PIECE_BYTES = MAX_RECORD_BYTES - TAG_BYTES - 1
MIN_RECORD_BYTES = TAG_BYTES + 1
_LENGTH = struct.Struct(">H")
_LAST = b"\0"
_MORE = b"\1"


class FramingError(RemoteError):
    """The received records are invalid: altered, replayed, or too long. The connection must be closed."""


class NoiseSession:
    """Encrypts the outgoing and decrypts the incoming messages of a control connection after its handshake."""

    __slots__ = ("_buffer", "_is_broken", "_partial_message", "_receive_cipher", "_send_cipher")

    def __init__(self, send: CipherState, receive: CipherState) -> None:
        """Create a session from the Noise cipher states of a finished handshake."""
        self._send_cipher = send
        self._receive_cipher = receive
        self._buffer = bytearray()
        """The beginning of an incomplete record."""
        self._partial_message = bytearray()
        """The pieces of an incomplete message; at most `MAX_MESSAGE_BYTES`."""
        self._is_broken = False

    def encrypt(self, message: bytes) -> bytes:
        """Encrypt a message into records. The caller must send all records in encryption order."""
        if len(message) <= MAX_PIECE_BYTES:
            return self._encrypt_fragment(_LAST, message)
        if len(message) > MAX_MESSAGE_BYTES:
            raise LocalError(f"a message of {len(message)} bytes is over the limit of {MAX_MESSAGE_BYTES}; split it")
        last = (len(message) - 1) // MAX_PIECE_BYTES * MAX_PIECE_BYTES
        pieces = [message[at : at + MAX_PIECE_BYTES] for at in range(0, last, MAX_PIECE_BYTES)]
        records = [self._encrypt_fragment(_MORE, piece) for piece in pieces]
        return b"".join(records) + self._encrypt_fragment(_LAST, message[last:])

    def receive(self, data: bytes) -> list[bytes]:
        """Decrypt received bytes and return the complete messages; after a `FramingError`, all further calls fail."""
        if self._is_broken:
            raise FramingError("the session is unusable after an earlier invalid record")
        try:
            return self._receive_records(data)
        except FramingError:
            self._is_broken = True
            raise

    def _encrypt_fragment(self, flag: bytes, fragment: bytes) -> bytes:
        send = self._send_cipher
        sealed = send.encrypt(flag + fragment)
        if send.nonce % REKEY_RECORDS == 0:
            send.rekey()
        return _LENGTH.pack(len(sealed)) + sealed

    def _receive_records(self, data: bytes) -> list[bytes]:
        buffer = self._buffer
        buffer += data
        messages: list[bytes] = []
        start = 0
        available = len(buffer)
        while available - start >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(buffer, start)
            if length < MIN_RECORD_BYTES:
                raise FramingError(f"invalid encrypted record: {length} bytes is too short")
            end = start + _LENGTH.size + length
            if end > available:
                break
            message = self._decrypt_record(buffer[start + _LENGTH.size : end])
            if message is not None:
                messages.append(message)
            start = end
        del buffer[:start]
        return messages

    def _decrypt_record(self, ciphertext: bytearray) -> bytes | None:
        """Decrypt a record; return the reassembled message, or None if more fragments follow."""
        receive = self._receive_cipher
        try:
            plaintext = receive.decrypt(ciphertext)
        except NoiseError as exc:
            raise FramingError(f"cannot decrypt a record: {exc}") from exc
        if receive.nonce % REKEY_RECORDS == 0:
            receive.rekey()
        flag = plaintext[:1]
        piece = plaintext[1:]
        if flag == _LAST and not self._partial_message:
            return piece
        if len(self._partial_message) + len(piece) > MAX_MESSAGE_BYTES:
            raise FramingError(f"a received message is over the limit of {MAX_MESSAGE_BYTES} bytes")
        if flag == _MORE and piece:
            self._partial_message += piece
            return None
        if flag != _LAST:
            raise FramingError("invalid record: unknown flag, or empty non-final fragment")
        message = bytes(self._partial_message + piece)
        self._partial_message.clear()
        return message
