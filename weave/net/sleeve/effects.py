"""The I/O actions that the sleeve's state machine asks the sleeve process to perform."""

from dataclasses import dataclass

from weave.net.sleeve.peer import Peer
from weave.net.sleeve.protocol.wire import Address, MissingBatch


@dataclass(frozen=True, slots=True)
class SendDatagram:
    """Send a datagram."""

    datagram: bytes
    address: Address


@dataclass(frozen=True, slots=True)
class RetransmitBatches:
    """Asks the I/O layer to retransmit the fragments that a peer requested, if they are still buffered."""

    peer: Peer
    session_index: int
    batches: tuple[MissingBatch, ...]
    address: Address


@dataclass(frozen=True, slots=True)
class SendQueuedBatches:
    """Asks the I/O layer to send the frame batches that were queued while an idle link was waking."""

    peer: Peer
    batches: tuple[bytes, ...]


@dataclass(frozen=True, slots=True)
class ReportPathChange:
    """Log an event, and report it to the router."""

    peer: str
    change_kind: str
    address: Address | None


Effect = SendDatagram | RetransmitBatches | SendQueuedBatches | ReportPathChange
