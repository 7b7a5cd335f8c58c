"""Computes a peer's neighbours: a full mesh in a small network, and O(log N) neighbours in a large network.

The links form a skip graph. Each peer's name is hashed to a position on a circle and a string of bits. The peers
whose strings begin with the same i bits form the ring of level i, in the order of their positions. Each peer is linked
to the `REACH` nearest peers on both sides of every ring that it belongs to.

    level 0   a - b - c - d - e - f - g - h - (a)      all peers; this ring alone connects the graph
    level 1   a ----- c - d --------- g ----- (a)      about half of the peers (chosen by bit 0)
    level 2   a --------- d ----------------- (a)      about a quarter; the links are twice as long again

Chord has equally short paths, but spreads links unevenly: the first peer after a large gap on the circle gets up to 90
links where the mean is 20. In a skip graph both ends agree on each link. With a thousand peers each has about 20 links,
and none more than 30. When a peer joins or leaves, only the links of its neighbours change.

The functions depend only on the set of names, so all peers compute the same graph.
"""

from collections.abc import Collection, Sequence
from functools import lru_cache
from hashlib import blake2s

from weave.model.names import PeerName, peer_name_to_bytes

REACH = 2
"""The number of links to each side of a ring. If half of a small mesh dies, one link would isolate a tenth of the
survivors; two links isolate none.
"""
SPARES = 4
"""The number of spare peers per side of a skip graph ring, which replace unreachable neighbours."""
FULL_MESH_PEERS = 32
"""Up to this many peers form a full mesh. The busiest peer of a large mesh has as many links."""
INTER_CLUSTER_FULL_MESH_PEERS = 20
"""The limit for the inter-cluster mesh. With 32, a host of six small clusters would send more than a host of ten."""
REJOIN_SHARE = 0.75
"""A sparse mesh becomes a full mesh only below this share of the bound. So a single peer that joins and leaves
repeatedly does not change many links."""
BITS = 64
"""The maximum number of skip graph levels; 2**32 peers would need half as many."""

Side = tuple[PeerName, ...]
"""The nearest peers on one side of a ring, the nearest first: `REACH` neighbours, then up to `SPARES` spares."""


@lru_cache(maxsize=1 << 16)
def skip_graph_position(name: PeerName) -> tuple[int, int]:
    """Derive a peer's skip graph key and membership vector from a hash of the peer name."""
    digest = blake2s(peer_name_to_bytes(name), digest_size=16).digest()
    return int.from_bytes(digest[:8], "big"), int.from_bytes(digest[8:], "big")


def max_full_mesh_size(conn_limit: int, max_peers: int = FULL_MESH_PEERS) -> int:
    """Return the maximum size of a full mesh, including this peer, for a given connection limit."""
    return min(max_peers, conn_limit + 1)


def nearest_ring_peers(local_peer: PeerName, names: Collection[PeerName]) -> list[Side]:
    """Return the nearest peers on both sides of `local_peer` in each skip graph ring, in priority order.

    The level 0 ring comes first, because it keeps the mesh connected. The other rings follow, highest level first: a
    higher ring has fewer peers, so its links skip more peers and shorten paths the most. `names` may contain
    `local_peer`.
    """
    position, bits = skip_graph_position(local_peer)
    placed = ((name, *skip_graph_position(name)) for name in names if name != local_peer)
    ring = sorted(((other - position) % (1 << BITS), name, others) for name, other, others in placed)
    levels: list[list[Side]] = []
    for level in range(BITS):
        if not ring:
            break
        levels.append([_nearest_on_one_side(ring), _nearest_on_one_side(ring[::-1])])
        if len(ring) <= 2 * REACH:
            break  # all peers of this ring are linked to each other already
        mask = 1 << (BITS - 1 - level)
        ring = [member for member in ring if (member[2] ^ bits) & mask == 0]
    return [side for sides in (levels[:1] + levels[:0:-1]) for side in sides]


def _nearest_on_one_side(ring: Sequence[tuple[int, PeerName, int]]) -> Side:
    """Return the nearest peers on one side of a skip graph ring. `ring` must be sorted by distance from this peer."""
    return tuple(name for _, name, _ in ring[: REACH + SPARES])


def peers_in_ring_order(local_peer: PeerName, names: Collection[PeerName]) -> list[PeerName]:
    """Return all other peers in hash ring order, starting after this peer.

    The order differs on each peer, which spreads the connection attempts across the mesh.
    """
    position, _ = skip_graph_position(local_peer)
    return sorted(
        (name for name in names if name != local_peer),
        key=lambda name: ((skip_graph_position(name)[0] - position) % (1 << BITS), name),
    )


def skip_graph_neighbours(sides: Sequence[Side]) -> list[PeerName]:
    """Return a peer's skip graph neighbours in priority order, without duplicates."""
    return list(dict.fromkeys(name for side in sides for name in side[:REACH]))


def replacement_neighbours(sides: Sequence[Side], unreachable: Collection[PeerName]) -> list[PeerName]:
    """Return a replacement for each unreachable neighbour: the next reachable peer in the same skip graph ring.

    A peer that is already a neighbour in another ring is omitted.
    """
    chosen: dict[PeerName, None] = {}
    for side in sides:
        usable = [name for name in side if name not in unreachable]
        chosen.update(dict.fromkeys(name for name in usable[:REACH] if name not in side[:REACH]))
    desired = set(skip_graph_neighbours(sides))
    return [name for name in chosen if name not in desired]
