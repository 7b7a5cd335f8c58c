"""Immutable snapshots of the mesh for status reports."""

from collections.abc import Mapping
from dataclasses import dataclass

from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class LinkView:
    """A control connection between two peers, as one of them reports it in the topology."""

    peer: PeerName
    nickname: str
    address: str
    outbound: bool
    established: bool


@dataclass(frozen=True, slots=True)
class PeerView:
    """A known peer, reachable or not."""

    name: PeerName
    nickname: str
    uid: int
    version: str
    is_self: bool
    reachable: bool
    control_port: int
    protocol_min: int
    protocol_max: int
    addresses: tuple[str, ...]
    trusted_subnets: tuple[str, ...]
    features: Mapping[str, object]
    links: tuple[LinkView, ...]


@dataclass(frozen=True, slots=True)
class ConnectionView:
    """A control connection of this peer."""

    connection_id: int
    peer: PeerName
    nickname: str
    address: str
    outbound: bool
    established: bool
    opened_at: float
    rtt_s: float | None
    congested: bool
    features: Mapping[str, object]


@dataclass(frozen=True, slots=True)
class UnicastRoute:
    """The next hop to a peer. If the destination is a neighbour or this peer, the next hop is the destination."""

    destination: PeerName
    via: PeerName


@dataclass(frozen=True, slots=True)
class BroadcastRoute:
    """The neighbours to which this peer forwards the gossip of `source`."""

    source: PeerName
    via: tuple[PeerName, ...]


@dataclass(frozen=True, slots=True)
class ChannelView:
    """The counters of a gossip channel."""

    channel: str
    owner_count: int
    entry_count: int
    merged_entry_count: int
    """The number of new entries merged so far."""
    sent_bytes: int
    root_hash: str
