"""One session: a key for each direction, and counters that never repeat. No I/O.

A nonce consists of a 32-bit purpose and a 64-bit counter. Frame batches and control messages use the same key but
separate counters, so a gap in the batch counter means that a batch was lost. Keys come from a new handshake and exist
only in the memory of one process, so no counter is used twice, even after a crash.
"""

from struct import Struct

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from weave.net.sleeve import limits
from weave.net.sleeve.protocol.replay import ReplayWindow, UnitCounters
from weave.net.sleeve.protocol.wire import HEADER, HEADER_BYTES, TAG_BYTES, DropReason, Kind, SleeveError

NONCE = Struct(">IQ")
DATA, _CONTROL = 0, 1
"""The nonce prefix, which separates data from control messages."""


class SleeveSession:
    """The keys and counters that two peers share after a handshake."""

    __slots__ = (
        "_control_sent",
        "control_seen",
        "counters",
        "created_at",
        "initiated_at",
        "is_initiator",
        "keys",
        "local",
        "opener",
        "remote",
        "sealer",
        "seen",
    )

    def __init__(
        self,
        *,
        local: int,
        remote: int,
        keys: tuple[bytes, bytes],
        is_initiator: bool,
        now: float,
        initiated_at: float | None = None,
    ) -> None:
        self.local = local
        """The session index in datagrams to this host."""
        self.remote = remote
        self.is_initiator = is_initiator
        self.created_at = now
        self.initiated_at = now if initiated_at is None else initiated_at
        """When the initiation was sent or received."""
        self.keys = keys
        """The sending key and the receiving key."""
        self.sealer = AESGCM(keys[0])
        self.opener = AESGCM(keys[1])
        self.counters = UnitCounters(0, -1)
        self.seen = ReplayWindow(self.counters)
        self.control_seen = ReplayWindow()
        self._control_sent = 0

    @property
    def sent(self) -> int:
        """Return the number of frame batches encrypted so far."""
        return self.counters.sent

    def is_usable(self, now: float) -> bool:
        """Return whether the session may still encrypt and decrypt."""
        return now < self.expires_at and self.sent < 2 * limits.REKEY_AFTER_UNITS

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
        return now >= self.rekey_at or self.sent >= limits.REKEY_AFTER_UNITS

    def next_unit(self) -> int:
        """Return the sequence number for the next frame batch."""
        counters = self.counters
        counter = counters.sent
        counters.sent = counter + 1
        return counter

    def seal_control(self, body: bytes, size: int = 0) -> bytes:
        """Return a control datagram, padded with zeros to `size` bytes."""
        body = body.ljust(size - HEADER_BYTES - TAG_BYTES, b"\0")
        counter = self._control_sent
        self._control_sent += 1
        header = HEADER.pack(Kind.CONTROL, 1, 0, self.remote, counter)
        return header + self.sealer.encrypt(NONCE.pack(_CONTROL, counter), body, header)

    def open_control(self, datagram: bytes) -> tuple[bytes, bool]:
        """Decrypt a control datagram; return its content, and whether its counter is the highest received so far.

        Raise `SleeveError` if the datagram is replayed or not authentic.
        """
        counter = HEADER.unpack_from(datagram)[4]
        if not self.control_seen.is_new(counter):
            raise SleeveError(DropReason.CONTROL_REPLAYED)
        try:
            body = self.opener.decrypt(NONCE.pack(_CONTROL, counter), datagram[HEADER_BYTES:], datagram[:HEADER_BYTES])
        except (InvalidTag, ValueError) as exc:
            raise SleeveError(DropReason.CONTROL_MAC) from exc
        is_newest = counter > self.control_seen.highest
        self.control_seen.mark(counter)
        return body, is_newest

    def header(self, counter: int, total: int, index: int = 0) -> bytes:
        """Return a fragment's header. The first fragment's header is the associated data of the AEAD."""
        return HEADER.pack(Kind.DATA, total, index, self.remote, counter)

    def seal_unit(self, counter: int, total: int, plain: bytes) -> bytes:
        """Encrypt a whole frame batch."""
        return self.sealer.encrypt(data_nonce(counter), plain, self.header(counter, total))

    def open_unit(self, counter: int, total: int, sealed: bytes) -> bytes:
        """Decrypt a frame batch; raise `SleeveError` if it is a duplicate, too old or not authentic."""
        if not self.seen.is_new(counter):
            raise SleeveError(DropReason.UNIT_REPLAYED)
        try:
            plain = self.opener.decrypt(data_nonce(counter), sealed, unit_header(self.local, counter, total))
        except (InvalidTag, ValueError) as exc:
            raise SleeveError(DropReason.UNIT_MAC) from exc
        self.seen.mark(counter)
        return plain


def data_nonce(counter: int) -> bytes:
    """Return the nonce of a frame batch."""
    return NONCE.pack(DATA, counter)


def unit_header(receiver: int, counter: int, total: int) -> bytes:
    """Return the header of a frame batch's first fragment, which is the associated data of the AEAD."""
    return HEADER.pack(Kind.DATA, total, 0, receiver, counter)
