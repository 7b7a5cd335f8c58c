"""The modes for creating the initial allocation of the range (`--ipalloc-init`)."""

from dataclasses import dataclass

from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class ConsensusMode:
    """The mode in which `expected` peers agree on the initial allocation by Paxos."""

    expected: int


@dataclass(frozen=True, slots=True)
class SeedMode:
    """The mode that divides the range among the peers in `names` without a vote. All peers need the same list."""

    names: tuple[PeerName, ...]


@dataclass(frozen=True, slots=True)
class ObserverMode:
    """The mode in which a peer never votes: it waits for the other peers to create the ring, then requests IPs."""


@dataclass(frozen=True, slots=True)
class RejoinMode(ObserverMode):
    """The mode of a host that was rebuilt or has lost its state file: it waits for the ring of its earlier network."""

    leftover_state_description: str = ""
    """What the earlier router left on this host; empty with `--rejoin`."""


type InitMode = ConsensusMode | SeedMode | ObserverMode
