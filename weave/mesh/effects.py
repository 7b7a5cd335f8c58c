"""The effects (I/O actions) that the mesh state machine returns. The I/O layer executes them in order."""

from dataclasses import dataclass

from store.changes import Change
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.members.network_identity import RingRef
from weave.mesh.messages import Message
from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class SendOnConnection:
    """Send a message on a connection."""

    connection_id: int
    message: Message


@dataclass(frozen=True, slots=True)
class CloseConnection:
    """Send the queued messages of a connection, then close it; the reason is shown to operators."""

    connection_id: int
    reason: str


@dataclass(frozen=True, slots=True)
class Dial:
    """Connect to an address; report the result with `on_connection_up` or `on_dial_failure`."""

    target: str


@dataclass(frozen=True, slots=True)
class ChannelChanged:
    """Notify the listeners of a channel of the changes that other peers made."""

    channel: str
    changes: tuple[ChannelChange, ...]


@dataclass(frozen=True, slots=True)
class DeliverUnicast:
    """Deliver a unicast message to this router. The source is not authenticated: relays could forge it."""

    source: PeerName
    kind: str
    payload: bytes


@dataclass(frozen=True, slots=True)
class PeersChanged:
    """Report that peers became reachable or unreachable, were forgotten, or published new topology entries."""

    now_reachable: tuple[PeerName, ...] = ()
    now_unreachable: tuple[PeerName, ...] = ()
    forgotten: tuple[PeerName, ...] = ()


@dataclass(frozen=True, slots=True)
class PolicyStatusChanged:
    """Report that a peer record has a new policy status. That alone is not a change of peers."""


@dataclass(frozen=True, slots=True)
class CommitToStore:
    """Commit changes to the store. Commits run in order; other effects need not wait for them."""

    changes: tuple[Change, ...]


@dataclass(frozen=True, slots=True)
class UnknownSelfOriginatedEntries:
    """Report gossip entries that are signed with this peer's key, but that this process did not write.

    Either a clone wrote the entries, or the state file is an old backup and a previous router process wrote them.
    """

    channel: str
    changes: tuple[ChannelChange, ...]


@dataclass(frozen=True, slots=True)
class IncarnationBumped:
    """Report that this peer raised its incarnation number. The caller must store the new number."""

    incarnation: int


@dataclass(frozen=True, slots=True)
class CloneStateChanged:
    """Report that a clone of this peer is running, or that it appears to have stopped."""

    is_clone_alive: bool


@dataclass(frozen=True, slots=True)
class ResumedFromSuspend:
    """Report that this process was suspended for so long that other peers may have declared it dead."""


@dataclass(frozen=True, slots=True)
class NetworkJoined:
    """Report that a solo host, or a host without a ring, has admitted a peer. IPAM must join these rings."""

    rings: frozenset[RingRef]


type LocalEvent = (
    UnknownSelfOriginatedEntries | IncarnationBumped | CloneStateChanged | ResumedFromSuspend | NetworkJoined
)
"""An effect that reports a change in the local peer's state."""
type Effect = (
    SendOnConnection
    | CloseConnection
    | Dial
    | ChannelChanged
    | DeliverUnicast
    | PeersChanged
    | PolicyStatusChanged
    | CommitToStore
    | LocalEvent
)
