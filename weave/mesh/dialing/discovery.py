"""Chooses the neighbours to connect to among all peers in the topology.

Each chosen neighbour has a `DiscoveredTarget` with its addresses and dial history, whether it is connected or not. The
module `neighbours` computes the neighbours, and replacements for unreachable ones. A neighbour that left the mesh is
dialled for as long as it owns address space, and at least for 24 hours, because after a partition that may be the only
chance to rejoin both sides. After a restart, the stored neighbours count as lost until they are in the topology again.
"""

from itertools import islice
from typing import TYPE_CHECKING

from weave.mesh.dialing.attempts import NO_ADDRESS_TIMEOUT_S, DiscoveredTarget
from weave.mesh.dialing.dial_address import host_of, normalize_gossiped_address
from weave.mesh.dialing.neighbours import (
    REJOIN_SHARE,
    Side,
    nearest_ring_peers,
    peers_in_ring_order,
    replacement_neighbours,
    skip_graph_neighbours,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping
    from random import Random

    from weave.model.names import PeerName

DIAL_DELAY_LOW_S = 3.0
DIAL_DELAY_HIGH_S = 5.0
"""Of two neighbours, the one with the higher name waits this long before it dials, so that usually only one dials. It
is enough for a dial and a handshake over a slow link."""
MAX_PEERS = 1 << 14
"""The maximum number of peers that discovery considers."""
MAX_ADDRESSES = 8
"""The maximum number of addresses that are dialled per peer."""
LOST_FOR_S = 24 * 3600.0
"""How long a lost neighbour is dialled. The time starts again if the neighbour still owns address space."""
MAX_LOST = 64
"""The maximum number of lost neighbours to dial, and of neighbours to store: twice the neighbours of a peer. Owners of
address space are kept first, and then the most recent neighbours."""
RESTORED_DIAL_DELAY_S = 1.0
"""The delay before stored neighbours are dialled, so that a configured address of the same peer connects first."""
MAX_BLOCKED = 1024
"""The maximum number of addresses that `weave forget` blocks; beyond it, the oldest may be dialled again."""


class PeerDiscovery:
    """The peers known from the topology, and the neighbours selected from them for dialling."""

    def __init__(
        self,
        local_peer: PeerName,
        rng: Random,
        full_mesh_peers: int,
        address_owners: Callable[[], Collection[PeerName]],
    ) -> None:
        self._address_owners = address_owners
        self._local_peer = local_peer
        self._rng = rng
        self._max_full_mesh_size = full_mesh_peers
        self._addresses_by_known_peer: dict[PeerName, tuple[str, ...]] = {}
        self._nearest_ring_peers: list[Side] | None = None
        self._is_partial_mesh = False
        self._blocked_addresses: dict[str, None] = {}
        self._blocked_address_by_peer: dict[PeerName, str] = {}
        """The peers that `weave forget` keeps from being stored or lost, each with the address that the user gave."""
        self._rejoined_neighbours: set[PeerName] = set()
        """The lost neighbours that are in the topology again, until the next `select_neighbours`."""
        self._addresses_by_neighbour: dict[PeerName, tuple[str, ...]] = {}
        """The last known addresses of the current and lost neighbours, including configured addresses."""
        self.selected_neighbours: dict[PeerName, DiscoveredTarget] = {}
        """The neighbours that should be connected now."""
        self.lost_neighbours: dict[PeerName, DiscoveredTarget] = {}
        """Neighbours that have left the mesh, and are still dialled."""

    def set_known_peers(self, peers: Mapping[PeerName, tuple[str, ...]]) -> bool:
        """Replace the known peers and their addresses; return whether anything changed."""
        if len(peers) > MAX_PEERS:
            peers = {name: peers[name] for name in islice(sorted(peers), MAX_PEERS)}
        known = {name: addresses for name, addresses in peers.items() if name != self._local_peer}
        if known == self._addresses_by_known_peer:
            return False
        if known.keys() != self._addresses_by_known_peer.keys():
            self._nearest_ring_peers = None
        self._addresses_by_known_peer = known
        self._rejoined_neighbours.update(self.lost_neighbours.keys() & known.keys())
        self.lost_neighbours = self._neighbours_to_redial()
        self.selected_neighbours = {
            name: neighbour for name, neighbour in self.selected_neighbours.items() if name in known
        }
        self._blocked_address_by_peer = {
            name: key for name, key in self._blocked_address_by_peer.items() if name in known
        }
        if self._blocked_addresses:
            claimed = {key for name in known for key in self.addresses_of(name)}
            self._blocked_addresses = {key: None for key in self._blocked_addresses if key in claimed}
        return True

    def _neighbours_to_redial(self) -> dict[PeerName, DiscoveredTarget]:
        """Return the neighbours that are not in the topology, and that were connected or own address space."""
        absent = [
            neighbour
            for name, neighbour in {**self.lost_neighbours, **self.selected_neighbours}.items()
            if name not in self._addresses_by_known_peer and name not in self._blocked_address_by_peer
        ]
        owners = self._address_owners() if absent else ()
        lost = [neighbour for neighbour in absent if neighbour.was_connected or neighbour.name in owners]
        lost.sort(key=lambda neighbour: neighbour.name in owners)
        return {neighbour.name: neighbour for neighbour in lost[-MAX_LOST:]}

    def _expire_lost_neighbours(self, now: float) -> None:
        for name, lost in list(self.lost_neighbours.items()):
            if now < lost.disconnected_since + LOST_FOR_S:
                continue
            if name in self._address_owners():
                lost.disconnected_since = now
            else:
                del self.lost_neighbours[name]

    def restore_stored_peers(self, peers: Mapping[PeerName, tuple[str, ...]], now: float) -> None:
        """Add the stored neighbours of the previous router process as lost neighbours."""
        for name, addresses in islice(peers.items(), MAX_LOST):
            if name == self._local_peer or not addresses:
                continue
            self._addresses_by_neighbour[name] = addresses[:MAX_ADDRESSES]
            self.lost_neighbours[name] = DiscoveredTarget(
                name=name,
                peer=name,
                next_dial_at=now + RESTORED_DIAL_DELAY_S + self.dial_delay(name),
                disconnected_since=now,
                addresses=self._addresses_by_neighbour[name],
                was_connected=True,
                last_remote_ip=host_of(addresses[0]),
            )

    def peers_to_store(self, connected_hosts: Mapping[PeerName, str]) -> dict[PeerName, tuple[str, ...]]:
        """Return the current and the most recently lost neighbours, each with the address used last first."""
        peers: dict[PeerName, tuple[str, ...]] = {}
        for name, neighbour in (*self.selected_neighbours.items(), *reversed(self.lost_neighbours.items())):
            host = connected_hosts.get(name, neighbour.last_remote_ip)
            keys = [
                key for key in self._addresses_by_neighbour.get(name, ()) if key not in neighbour.wrong_peer_addresses
            ]
            if keys and name not in self._blocked_address_by_peer and len(peers) < MAX_LOST:
                peers[name] = tuple(sorted(keys, key=lambda key: host_of(key) != host))
        return peers

    def remove(self, peers: Collection[PeerName]) -> None:
        """Drop peers that have left for good, so that they do not become lost neighbours."""
        for name in peers:
            self._addresses_by_known_peer.pop(name, None)
            self.selected_neighbours.pop(name, None)
            self.lost_neighbours.pop(name, None)
        self._nearest_ring_peers = None

    def find_neighbour(self, name: PeerName) -> DiscoveredTarget | None:
        """Return the dial state of a neighbour, or of a former neighbour that has left the mesh; otherwise None."""
        return self.selected_neighbours.get(name) or self.lost_neighbours.get(name)

    def is_known(self, name: PeerName) -> bool:
        """Return whether a peer is in the topology."""
        return name in self._addresses_by_known_peer

    def addresses_of(self, name: PeerName) -> list[str]:
        """Return a peer's known addresses as normalized `host:port` strings."""
        keys = (
            normalize_gossiped_address(address)
            for address in self._addresses_by_known_peer.get(name, ())[:MAX_ADDRESSES]
        )
        return [key for key in keys if key is not None]

    def block_address(self, key: str, up: Collection[PeerName], peer: PeerName | None) -> None:
        """Exclude an address from discovery after `weave forget`, until the peer at that address leaves the mesh.

        `peer` is the peer that last answered at the address, which may be a host name.
        """
        for name, addresses in self._addresses_by_neighbour.items():
            if name == peer or key in addresses:
                self.lost_neighbours.pop(name, None)
                self._blocked_address_by_peer[name] = key
        if any(key in self.addresses_of(name) for name in self._addresses_by_known_peer if name not in up):
            self._blocked_addresses.pop(key, None)
            self._blocked_addresses[key] = None
            while len(self._blocked_addresses) > MAX_BLOCKED:
                del self._blocked_addresses[next(iter(self._blocked_addresses))]

    def unblock_address(self, key: str) -> None:
        """Undo `weave forget` for an address, so that discovery may dial the address again."""
        self._blocked_addresses.pop(key, None)
        self._blocked_address_by_peer = {
            name: address for name, address in self._blocked_address_by_peer.items() if address != key
        }

    def select_neighbours(self, now: float, up: Collection[PeerName], user_keys: Collection[str]) -> None:
        """Select the neighbours to dial from the known peers.

        Skip the addresses in `user_keys`: the planner dials them as configured targets.
        """
        self._expire_lost_neighbours(now)
        own = self._desired_neighbours()
        replacing = self._replacement_neighbours(now, up)
        candidates: dict[PeerName, DiscoveredTarget] = {}
        for rank, name in enumerate((*own, *replacing)):
            candidate = self.selected_neighbours.get(name)
            if candidate is None:
                due = now if name in replacing else now + self.dial_delay(name)
                candidate = DiscoveredTarget(name=name, peer=name, next_dial_at=due, disconnected_since=now)
            candidate.dial_priority = rank
            candidate.was_connected |= name in up or name in self._rejoined_neighbours
            self._addresses_by_neighbour[name] = tuple(dict.fromkeys(self.addresses_of(name)))
            candidates[name] = candidate
        self.selected_neighbours = candidates
        self._rejoined_neighbours.clear()
        neighbours = {**self.lost_neighbours, **candidates}
        self._addresses_by_neighbour = {name: self._addresses_by_neighbour[name] for name in neighbours}
        for name, neighbour in neighbours.items():
            keys = self._addresses_by_neighbour[name]
            neighbour.set_addresses(
                tuple(key for key in keys if key not in user_keys and key not in self._blocked_addresses)
            )

    def _desired_neighbours(self) -> list[PeerName]:
        """Return the peers that this peer should connect to, in priority order.

        The list omits the peers that are dialled only to replace unreachable neighbours.
        """
        bound = self._max_full_mesh_size * REJOIN_SHARE if self._is_partial_mesh else self._max_full_mesh_size
        self._is_partial_mesh = len(self._addresses_by_known_peer) + 1 > bound
        if not self._is_partial_mesh:
            return peers_in_ring_order(self._local_peer, self._addresses_by_known_peer)
        if self._nearest_ring_peers is None:
            self._nearest_ring_peers = nearest_ring_peers(self._local_peer, self._addresses_by_known_peer)
        return skip_graph_neighbours(self._nearest_ring_peers)

    def _replacement_neighbours(self, now: float, up: Collection[PeerName]) -> list[PeerName]:
        """Return the replacements for neighbours that cannot be reached."""
        if not self._is_partial_mesh or self._nearest_ring_peers is None:
            return []
        unreachable = {
            name
            for name, candidate in self.selected_neighbours.items()
            if name not in up and candidate.needs_replacement(now)
        }
        return replacement_neighbours(self._nearest_ring_peers, unreachable) if unreachable else []

    def dial_delay(self, name: PeerName) -> float:
        """Return how long to wait before dialling a peer, so that the peer with the lower name dials first."""
        return 0.0 if self._local_peer < name else self._rng.uniform(DIAL_DELAY_LOW_S, DIAL_DELAY_HIGH_S)

    def has_connecting_neighbours(self, now: float, up: Collection[PeerName]) -> bool:
        """Return whether any neighbour is disconnected but not yet considered unreachable."""
        return any(
            name not in up and not candidate.needs_replacement(now)
            for name, candidate in self.selected_neighbours.items()
        )

    def undialable_peer_deadlines(self, now: float) -> list[float]:
        """Return the times at which neighbours without a usable address time out, so that replacements are dialled."""
        ends = (
            candidate.disconnected_since + NO_ADDRESS_TIMEOUT_S
            for candidate in self.selected_neighbours.values()
            if not candidate.usable_addresses()
        )
        return [end for end in ends if end > now]
