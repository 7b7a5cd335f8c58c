"""The modes for creating the initial allocation of the range (`--ipalloc-init`)."""

from dataclasses import dataclass
from typing import TypeAlias

from weave.names import PeerName


@dataclass(frozen=True, slots=True)
class Consensus:
    """Elect the initial allocation by Paxos among `expected` peers."""

    expected: int


@dataclass(frozen=True, slots=True)
class Seed:
    """Divide the range among exactly these peers, without an election. All peers must have the same seed list."""

    names: tuple[PeerName, ...]


@dataclass(frozen=True, slots=True)
class Observer:
    """The mode in which a peer never votes: it waits for the other peers to create the ring, then requests IPs."""


InitMode: TypeAlias = Consensus | Seed | Observer
