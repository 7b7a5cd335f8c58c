"""The parameters of the mesh state machine: the local peer, a connection's remote peer, and the configuration."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from weave.mesh.channels import ALL_DURABLE, ALL_UNCONDITIONAL
from weave.mesh.dialing.neighbours import FULL_MESH_PEERS
from weave.mesh.handshake.preamble import PROTOCOL_MAX, PROTOCOL_MIN
from weave.model.names import PeerName
from weave.wire import Plain

type RetentionRule = Callable[[Iterable[tuple[PeerName, bytes, bytes]]], set[PeerName]]
"""Given the (owner, key, value) entries of a durable channel, returns the peers that must not be garbage-collected."""
type Decoder = Callable[[bytes, bytes], object]
"""Decodes the key and value of an entry as its receivers do; raises `RemoteError` if they would reject the entry."""


@dataclass(frozen=True, slots=True)
class LocalPeer:
    """The local peer's name, identity, addresses and capabilities, as sent to other peers."""

    name: PeerName
    identity: bytes
    """The encoded public identity."""
    nickname: str
    uid: int
    """A random per-process id that distinguishes two processes with the same identity."""
    incarnation: int
    """The number of starts so far, kept in the store; at least 1."""
    control_port: int
    addresses: tuple[str, ...] = ()
    """Underlay addresses without port. If empty, other peers use the observed source address."""
    protocol_min: int = PROTOCOL_MIN
    protocol_max: int = PROTOCOL_MAX
    version: str = ""
    features: Mapping[str, Plain] = field(default_factory=dict)
    trusted_subnets: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RemotePeer:
    """The peer at the other end of a connection, as authenticated and described in the handshake."""

    name: PeerName
    identity: bytes
    nickname: str
    uid: int
    control_port: int
    features: Mapping[str, Plain] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class MeshConfig:
    """The operator's mesh settings, and the gossip channels to replicate in addition to the topology channel."""

    channels: tuple[str, ...] = ALL_UNCONDITIONAL
    durable_channels: frozenset[str] = ALL_DURABLE
    negotiated_channels: frozenset[str] = frozenset()
    """Further channels, which are gossiped only to neighbours whose hello has a feature of the channel's name.

    A router without the channel would log each entry as refused, and would never answer an anti-entropy exchange."""
    retention_by_channel: Mapping[str, RetentionRule] = field(default_factory=dict)
    """The retention rules by channel. A durable channel without a rule retains every entry that is not a tombstone."""
    decoders_by_channel: Mapping[str, Decoder] = field(default_factory=dict)
    """The receivers' decoders by channel. This peer publishes no entry that its channel's decoder rejects."""
    discovery: bool = True
    conn_limit: int = 200
    default_port: int = 6783
    max_full_mesh_peers: int = FULL_MESH_PEERS
