"""Immutable snapshots of the address allocation for status reports."""

from dataclasses import dataclass

from weave.model.addresses import IPAddress, IPNetwork
from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class PaxosView:
    """The progress of the Paxos consensus on the initial allocation."""

    elector: bool
    known: int
    quorum: int
    expected: int
    """How many initial hosts there are."""


@dataclass(frozen=True, slots=True)
class RangeView:
    """A contiguous range of IPs that one peer owns, for the status report."""

    token: IPAddress
    size: int
    peer: PeerName
    nickname: str
    is_known: bool
    version: int


@dataclass(frozen=True, slots=True)
class OwnerView:
    """All addresses that a peer owns."""

    peer: PeerName
    nickname: str
    size: int
    percent: float
    active: int | None
    """The number of addresses in use; known only for this peer."""
    reachable: bool


@dataclass(frozen=True, slots=True)
class IpamView:
    """The state of one allocator."""

    status: str
    network: IPNetwork
    active: int
    default_subnet: IPNetwork
    paxos: PaxosView | None
    ranges: tuple[RangeView, ...]
    owners: tuple[OwnerView, ...]
    """The owners of address space: this peer first, then the other peers by name."""
    pending_allocates: tuple[str, ...]
    pending_claims: tuple[tuple[str, str], ...]
    """The ident and the address with prefix length of each pending claim."""
    conflicts: tuple[str, ...]
    awaited: tuple[str, ...] = ()
    """The nicknames of the reachable peers that have not answered a space request."""
    code: str = ""
    """`status` as a stable code."""
    pending_subnets: tuple[IPNetwork, ...] = ()
    """The subnet of each pending allocation."""
