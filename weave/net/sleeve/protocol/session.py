"""One session: a key for each direction, and counters that never repeat. No I/O.

A nonce consists of a 32-bit purpose and a 64-bit counter. Frame batches and control messages use the same key but
separate counters, so a gap in the batch counter means that a batch was lost. Keys come from a new handshake and exist
only in the memory of one process, so no counter is used twice, even after a crash.
"""

from struct import Struct

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from weave.net.sleeve import limits
from weave.net.sleeve.protocol.replay import BatchSequenceCounters, ReplayWindow
from weave.net.sleeve.protocol.wire import HEADER, HEADER_BYTES, TAG_BYTES, DatagramType, DropReason, SleeveError

NONCE = Struct(">IQ")
DATA = 0
_CONTROL = 1
"""The nonce prefix, which separates data from control messages."""


class SleeveSession:
    """The keys and counters that two peers share after a handshake."""

    __slots__ = (
        "_control_message_count",
        "batch_sequence_counters",
        "control_replay_window",
        "created_at",
        "decryptor",
        "encryptor",
        "initiated_at",
        "is_initiator",
        "local_index",
        "remote_index",
        "replay_window",
        "send_and_receive_keys",
    )

    def __init__(
        self,
        *,
        local_index: int,
        remote_index: int,
        keys: tuple[bytes, bytes],
        is_initiator: bool,
        now: float,
        initiated_at: float | None = None,
    ) -> None:
        self.local_index = local_index
        """The session index in datagrams to this host."""
        self.remote_index = remote_index
        self.is_initiator = is_initiator
        self.created_at = now
        self.initiated_at = now if initiated_at is None else initiated_at
        """When the initiation was sent or received."""
        self.send_and_receive_keys = keys
        """The sending key and the receiving key."""
        self.encryptor = AESGCM(keys[0])
        self.decryptor = AESGCM(keys[1])
        self.batch_sequence_counters = BatchSequenceCounters(0, -1)
        self.replay_window = ReplayWindow(self.batch_sequence_counters)
        self.control_replay_window = ReplayWindow()
        self._control_message_count = 0

    @property
    def batches_sent(self) -> int:
        """Return the number of frame batches encrypted so far."""
        return self.batch_sequence_counters.next_to_send

    def is_usable(self, now: float) -> bool:
        """Return whether the session may still encrypt and decrypt."""
        return now < self.expires_at and self.batches_sent < 2 * limits.REKEY_AFTER_BATCHES

    @property
    def expires_at(self) -> float:
        """Return the time from which the session is too old to be used."""
        return self.created_at + limits.REJECT_AFTER_S

    @property
    def rekey_at(self) -> float:
        """Return the time to start the handshake for the next session."""
        return self.created_at + limits.REKEY_AFTER_S + (0.0 if self.is_initiator else limits.REKEY_GRACE_S)

    def needs_rekey(self, now: float) -> bool:
        """Return whether the session must be rekeyed, because it is too old or has sent too many frame batches."""
        return now >= self.rekey_at or self.batches_sent >= limits.REKEY_AFTER_BATCHES

    def allocate_counter(self) -> int:
        """Return the sequence number for the next frame batch."""
        counters = self.batch_sequence_counters
        counter = counters.next_to_send
        counters.next_to_send = counter + 1
        return counter

    def encrypt_control(self, body: bytes, size: int = 0) -> bytes:
        """Return a control datagram, padded with zeros to `size` bytes."""
        body = body.ljust(size - HEADER_BYTES - TAG_BYTES, b"\0")
        counter = self._control_message_count
        self._control_message_count += 1
        header = HEADER.pack(DatagramType.CONTROL, 1, 0, self.remote_index, counter)
        return header + self.encryptor.encrypt(NONCE.pack(_CONTROL, counter), body, header)

    def decrypt_control(self, datagram: bytes) -> tuple[bytes, bool]:
        """Decrypt a control datagram; return its content, and whether its counter is the highest received so far.

        Raise `SleeveError` if the datagram is replayed or not authentic.
        """
        counter = HEADER.unpack_from(datagram)[4]
        if not self.control_replay_window.is_new(counter):
            raise SleeveError(DropReason.CONTROL_REPLAYED)
        try:
            body = self.decryptor.decrypt(
                NONCE.pack(_CONTROL, counter), datagram[HEADER_BYTES:], datagram[:HEADER_BYTES]
            )
        except (InvalidTag, ValueError) as exc:
            raise SleeveError(DropReason.CONTROL_MAC) from exc
        is_newest = counter > self.control_replay_window.highest_counter
        self.control_replay_window.mark_seen(counter)
        return body, is_newest

    def fragment_header(self, counter: int, total: int, index: int = 0) -> bytes:
        """Return a fragment's header. The first fragment's header is the associated data of the AEAD."""
        return HEADER.pack(DatagramType.DATA, total, index, self.remote_index, counter)

    def decrypt_batch(self, counter: int, total: int, ciphertext: bytes) -> bytes:
        """Decrypt a frame batch; raise `SleeveError` if it is a duplicate, too old or not authentic."""
        if not self.replay_window.is_new(counter):
            raise SleeveError(DropReason.BATCH_REPLAYED)
        try:
            plain = self.decryptor.decrypt(
                data_nonce(counter), ciphertext, batch_header(self.local_index, counter, total)
            )
        except (InvalidTag, ValueError) as exc:
            raise SleeveError(DropReason.BATCH_MAC) from exc
        self.replay_window.mark_seen(counter)
        return plain


def data_nonce(counter: int) -> bytes:
    """Return the nonce of a frame batch."""
    return NONCE.pack(DATA, counter)


def batch_header(receiver: int, counter: int, total: int) -> bytes:
    """Return the header of a frame batch's first fragment, which is the associated data of the AEAD."""
    return HEADER.pack(DatagramType.DATA, total, 0, receiver, counter)
