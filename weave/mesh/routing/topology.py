"""The records in the channel `topology`: each peer describes itself (`PEER_KEY`) and its links (`LINKS_KEY`).

An invalid record counts as absent. Fields that a later version added are skipped. `Topology` keeps the records of all
peers, reachable or not, and a fingerprint of all established links. Peers with equal fingerprints compute the same
graph.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Any, NamedTuple

from weave import wire
from weave.mesh import limits
from weave.mesh.dialing.dial_address import normalize_gossiped_address
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.peers import LocalPeer
from weave.model.addresses import join_host_port
from weave.model.names import PEER_NAME_BYTES, PeerName, peer_name_from_bytes, peer_name_to_bytes
from weave.schema import COUNT, PORT, TEXT, Codec, Key, Record, integer, list_of, sort_map
from weave.wire import WireError

CHANNEL = "topology"
PEER_KEY = b"peer"
LINKS_KEY = b"links"
POLICY_STATUS_KEYS = ("policy", "policy_confirmations")
"""The features that change with each edit of the policy set. Only the policy components read their values."""


@dataclass(frozen=True, slots=True)
class PeerRecord:
    """The description that a peer publishes of itself."""

    nickname: str
    uid: int
    incarnation: int
    control_port: int
    protocol_min: int
    protocol_max: int
    version: str = ""
    addresses: tuple[str, ...] = ()
    trusted_subnets: tuple[str, ...] = ()
    features: Mapping[str, object] | None = None


class LinkRecord(NamedTuple):
    """A link between two peers, as published by one of them."""

    peer: PeerName
    outbound: bool
    address: str
    """The remote address as `ip:port`; empty if the record would be too long with addresses."""
    established: bool


@dataclass(frozen=True, slots=True)
class PeerLinksRecord:
    """The links of a peer, sorted by remote peer name."""

    links: tuple[LinkRecord, ...] = ()
    established_peers: frozenset[PeerName] = frozenset()
    established_links_hash: int = 0
    """A hash of 64 bits over the owner and its established links."""


NO_LINKS = PeerLinksRecord()
NO_FEATURES: Mapping[str, object] = {}
_PEER: Record[Any] = Record(
    PeerRecord,
    nickname=Key("nick", TEXT),
    uid=Key("uid", integer(0, (1 << 64) - 1)),
    incarnation=Key("inc", COUNT),
    control_port=Key("port", PORT),
    protocol_min=Key("min", COUNT, if_missing=0),
    protocol_max=Key("max", COUNT, if_missing=0),
    version=Key("ver", TEXT, if_missing=""),
    addresses=Key("addr", list_of(TEXT, limits.MAX_ADDRESSES), if_missing=[]),
    trusted_subnets=Key("trust", list_of(TEXT, limits.MAX_ADDRESSES), if_missing=[]),
    features=Key("feat", Codec[Any](sort_map, wire.expect_map), if_missing={}),
)
"""Encodes a `LocalPeer`, and decodes a `PeerRecord`."""


def encode_peer(local_peer: LocalPeer) -> bytes:
    """Encode this peer's description for the topology channel: nickname, versions, addresses and capabilities."""
    return _PEER.pack(local_peer)


def decode_peer(value: bytes) -> PeerRecord:
    """Decode the description of a peer; raise `WireError` if it is invalid."""
    record: PeerRecord = _PEER.unpack(value)
    return record


def decode_entry(key: bytes, value: bytes) -> PeerRecord | None:
    """Decode an entry if it is a peer's description. `encode_links` keeps the other entry within its limits."""
    return decode_peer(value) if key == PEER_KEY else None


def without_policy_status(record: PeerRecord | None) -> PeerRecord | None:
    """Return the part of a peer's description that concerns all components."""
    if record is None:
        return None
    features = record.features or NO_FEATURES
    return replace(record, features={key: value for key, value in features.items() if key not in POLICY_STATUS_KEYS})


def withdrawn_peers(changes: Iterable[ChannelChange]) -> set[PeerName]:
    """Return the peers that withdraw their description in these changes, as `weave reset` does."""
    return {change.owner for change in changes if change.key == PEER_KEY and change.value is None}


def cloned_peer_addresses(value: bytes | None, local_peer: LocalPeer) -> tuple[str, ...]:
    """Return a clone's addresses from `value`, a received peer description that is signed with this peer's key.

    This host's own addresses are omitted, so the description of a previous process on this host normally yields none.
    """
    try:
        record = None if value is None else decode_peer(value)
    except WireError:
        return ()
    if record is None or record.uid == local_peer.uid:
        return ()
    keys = (
        normalize_gossiped_address(join_host_port(address, record.control_port))
        for address in record.addresses
        if address not in local_peer.addresses
    )
    return tuple(key for key in keys if key is not None)


def encode_links(links: tuple[LinkRecord, ...]) -> bytes:
    """Encode the first `MAX_LINKS` links of this peer, which must be sorted by remote peer name.

    If the encoded list exceeds the size limit of a gossip value, the remote addresses are omitted. Those addresses are
    needed only to discover peers that publish no address of their own.
    """
    kept = links[: limits.MAX_LINKS]
    value = _pack_links(kept)
    return value if len(value) <= limits.MAX_VALUE_BYTES else _pack_links([link._replace(address="") for link in kept])


def _pack_links(links: Sequence[LinkRecord]) -> bytes:
    return wire.pack([[peer_name_to_bytes(link.peer), link.outbound, link.address, link.established] for link in links])


def decode_links(owner: PeerName, value: bytes) -> PeerLinksRecord:
    """Decode the links of a peer; raise `WireError` if they are invalid."""
    links = []
    for encoded in wire.expect_list(wire.unpack(value), "links", max_len=limits.MAX_LINKS):
        fields = wire.expect_list(encoded, "link")
        if len(fields) < 4:
            raise WireError("invalid link in a topology update: fewer than 4 fields")
        name = peer_name_from_bytes(wire.expect_bytes(fields[0], "peer name", size=PEER_NAME_BYTES))
        outbound = wire.expect_bool(fields[1], "direction")
        address = wire.expect_str(fields[2], "address")
        links.append(LinkRecord(name, outbound, address, wire.expect_bool(fields[3], "state")))
    return build_links_record(owner, tuple(links))


def build_links_record(owner: PeerName, links: tuple[LinkRecord, ...]) -> PeerLinksRecord:
    """Return the record of a peer's links, with a hash of the established links."""
    established = frozenset(link.peer for link in links if link.established and link.peer != owner)
    if not established:
        return PeerLinksRecord(links)
    hashed = blake2b(",".join([owner, *sorted(established)]).encode(), digest_size=8)
    return PeerLinksRecord(links, established, int.from_bytes(hashed.digest(), "big"))


class Topology:
    """The description and the links that each known peer has published."""

    def __init__(self) -> None:
        self.peers: dict[PeerName, PeerRecord] = {}
        self.links_by_peer: dict[PeerName, PeerLinksRecord] = {}
        self.established_links_hash = 0

    def set_peer(self, owner: PeerName, record: PeerRecord | None) -> bool:
        """Replace the description of a peer; return whether it changed."""
        if self.peers.get(owner) == record:
            return False
        if record is None:
            del self.peers[owner]
        else:
            self.peers[owner] = record
        return True

    def set_links(self, owner: PeerName, record: PeerLinksRecord) -> bool:
        """Replace the links of a peer; return whether the graph changed."""
        before = self.links_by_peer.get(owner, NO_LINKS)
        if record is NO_LINKS:
            self.links_by_peer.pop(owner, None)
        else:
            self.links_by_peer[owner] = record
        self.established_links_hash ^= before.established_links_hash ^ record.established_links_hash
        return before.established_links_hash != record.established_links_hash
