"""Chooses the connections on which gossip is forwarded.

Local entries go to all neighbours. Entries of another peer go to this peer's children in that peer's broadcast tree.
After a change of the graph, peers may briefly compute different trees, so some random neighbours get the entries as
well. When many links change at once, trees are useless, and only random neighbours get the entries (epidemic gossip).
Anti-entropy repairs any remaining gaps.
"""

from collections.abc import Iterable
from math import inf
from typing import TYPE_CHECKING

from weave.mesh import limits
from weave.mesh.connections import Connections, MeshConnection
from weave.mesh.gossip.sender import GossipSender
from weave.mesh.routing.network import MeshTopologyView, TopologyChange
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random


class GossipRelaySelector:
    """Choose the next hops of gossip."""

    def __init__(
        self,
        local_peer: PeerName,
        network: MeshTopologyView,
        connections: Connections,
        sender: GossipSender,
        rng: Random,
    ) -> None:
        self._local_peer = local_peer
        self._topology_view = network
        self._connections = connections
        self._sender = sender
        self._rng = rng
        self._links_changed_at = self._large_topology_change_at = -inf

    def on_graph_changed(self, change: TopologyChange, now: float) -> None:
        """Record the time of a topology change, because broadcast trees may be inconsistent until gossip converges."""
        if change.has_link_changes:
            self._links_changed_at = now
            self._large_topology_change_at = now if change.is_large_topology_change else self._large_topology_change_at

    def next_hops(self, owner: PeerName, source: int | None, now: float) -> list[MeshConnection]:
        """Return the connections on which to forward the gossip entries that `owner` wrote, and schedule the send.

        `source` is the connection on which the entries arrived; they are not sent back on it.
        """
        chosen = self._connections.active_by_peer
        names: Iterable[PeerName] = chosen if owner == self._local_peer else self._select_relays(owner, chosen, now)
        connections = [chosen[name] for name in names if name != owner and chosen[name].connection_id != source]
        self._sender.schedule_flush(connections, now)
        return connections

    def _select_relays(self, owner: PeerName, neighbours: Iterable[PeerName], now: float) -> list[PeerName]:
        if (
            owner not in self._topology_view.reachable_peers
            or now - self._large_topology_change_at < limits.CONVERGENCE_S
        ):
            return self._sample_peers(
                self._topology_view.neighbours_without_link_to(owner, neighbours), limits.EPIDEMIC_FANOUT
            )
        below = self._topology_view.downstream_neighbours(owner, neighbours)
        if not self._topology_view.is_stale and now - self._links_changed_at >= limits.CONVERGENCE_S:
            return below
        others = [
            name for name in self._topology_view.neighbours_without_link_to(owner, neighbours) if name not in below
        ]
        return [*below, *self._sample_peers(others, limits.CONVERGENCE_FANOUT)]

    def _sample_peers(self, names: list[PeerName], count: int) -> list[PeerName]:
        return names if len(names) <= count else self._rng.sample(names, count)
