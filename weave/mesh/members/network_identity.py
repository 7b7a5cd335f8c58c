"""The identity of a network, and the rule that admits or refuses a connection (docs/dev/decisions/0041).

A network is identified by its IPAM rings. All members have stored the same ring IDs since the first release, so they
agree without a vote, also during an upgrade or a partition. A network without a ring is identified by its members.

    rings of the two ends   dialled address is configured          dialled address is stored or discovered
    the same                admit                                  admit
    unknown at one end      admit                                  admit only a known or a rejoining peer
    different               a solo host joins the other network;   drop the address
                            otherwise refuse

A *solo* host has created its ring alone, and has never had a peer.
"""

from collections.abc import Collection
from dataclasses import dataclass
from enum import Enum, auto
from typing import NamedTuple, Protocol

from weave.model.names import PeerName
from weave.schema import BOOL, Key, Record, binary, integer, row_of, set_of, text

HELLO_KEY = "network"
"""The key of the `NetworkClaim` in a hello."""
MAX_RINGS = 8
"""The maximum number of rings in a claim. A network has one ring for each address family."""


class RingRef(NamedTuple):
    """An IPAM ring, as far as it identifies a network."""

    family: int
    ring_id: bytes
    range: str = ""
    """Empty if it is unknown."""


class AddressSpace(Protocol):
    """What the mesh needs to know about IPAM."""

    @property
    def gossip_channel(self) -> str:
        """Return the durable gossip channel in which each peer publishes its rings."""

    def decode_ring(self, key: bytes, value: bytes) -> RingRef | None:
        """Return the ring of the peer that has published this gossip entry; None for any other entry."""

    def rings(self) -> frozenset[RingRef]:
        """Return the rings of this peer."""

    def is_solo(self) -> bool:
        """Return whether this peer has created its rings alone, and has never had a peer."""

    def is_rejoining(self) -> bool:
        """Return whether this peer creates no ring, because it replaces a member of an existing network."""

    def owners(self) -> Collection[PeerName]:
        """Return the peers that own address space."""


@dataclass(frozen=True, slots=True)
class NetworkClaim:
    """What one end of a connection says about its network."""

    rings: frozenset[RingRef] = frozenset()
    is_solo: bool = False
    is_rejoining: bool = False
    has_configured_peers: bool = False
    dials_configured_address: bool = False
    """Whether the sender has opened this connection to an address that the operator configured."""


_RING = row_of(RingRef, family=integer(4, 6), ring_id=binary(max_len=32), range=text(64))
NETWORK_CLAIM = Record(
    NetworkClaim,
    rings=Key("r", set_of(_RING, MAX_RINGS)),
    is_solo=Key("s", BOOL),
    is_rejoining=Key("j", BOOL),
    has_configured_peers=Key("p", BOOL),
    dials_configured_address=Key("c", BOOL),
)


class Verdict(Enum):
    """What to do with an authenticated connection."""

    ADMIT = auto()
    JOIN = auto()
    """Admit the connection, and replace the local rings with those of the remote peer."""
    DROP_ADDRESS = auto()
    """A stored or discovered address no longer belongs to a member."""
    REFUSE = auto()
    """A configured address belongs to another network."""


def is_same_network(local: Collection[RingRef], remote: Collection[RingRef]) -> bool | None:
    """Return whether two peers are in one network; None if they have no ring of the same address family."""
    matches = [ring.ring_id == other.ring_id for ring in local for other in remote if ring.family == other.family]
    return any(matches) if matches else None


def decide(local: NetworkClaim, remote: NetworkClaim, *, is_known_peer: bool, has_higher_name: bool) -> Verdict:
    """Decide about a connection. If one end gets `JOIN`, the other end gets `ADMIT`."""
    is_same = is_same_network(local.rings, remote.rings)
    if is_same:
        return Verdict.ADMIT
    if not (local.dials_configured_address or remote.dials_configured_address):
        is_expected = is_known_peer or local.is_rejoining or remote.is_rejoining
        return Verdict.ADMIT if is_same is None and is_expected else Verdict.DROP_ADDRESS
    if is_same is None:
        return Verdict.ADMIT
    if not (local.is_solo or remote.is_solo) or _have_different_ranges(local.rings, remote.rings):
        return Verdict.REFUSE
    # Of two solo hosts, the host with configured peers joins. The direction of this connection must not decide,
    # because both hosts may dial at the same time.
    local_rank = (local.is_solo, local.has_configured_peers, has_higher_name)
    remote_rank = (remote.is_solo, remote.has_configured_peers, not has_higher_name)
    return Verdict.JOIN if local_rank > remote_rank else Verdict.ADMIT


def _have_different_ranges(local: Collection[RingRef], remote: Collection[RingRef]) -> bool:
    return any(
        ring.family == other.family and ring.range and other.range and ring.range != other.range
        for ring in local
        for other in remote
    )
