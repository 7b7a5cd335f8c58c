"""The modes for creating the initial allocation of the range (`--ipalloc-init`)."""

from dataclasses import dataclass
from typing import TypeAlias

from weave.names import PeerName


@dataclass(frozen=True, slots=True)
class Consensus:
    """The mode in which `expected` peers agree on the initial allocation by Paxos."""

    expected: int


@dataclass(frozen=True, slots=True)
class Seed:
    """The mode that divides the range among the peers in `names` without a vote. All peers need the same list."""

    names: tuple[PeerName, ...]


@dataclass(frozen=True, slots=True)
class Observer:
    """The mode in which a peer never votes: it waits for the other peers to create the ring, then requests IPs."""


@dataclass(frozen=True, slots=True)
class RejoinMode(Observer):
    """The mode of a first host that has lost its state file: it waits for the ring of its earlier network."""

    evidence: str
    """What the earlier router left on this host."""


InitMode: TypeAlias = Consensus | Seed | Observer
