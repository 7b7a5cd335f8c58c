"""Forwards unicast messages hop by hop along the shortest paths.

Delivery is best effort: a message without a route, in a loop or for a congested link is dropped and counted.
"""

from collections import Counter
from dataclasses import replace

from weave.mesh import limits
from weave.mesh.connections import Connections, MeshConnection
from weave.mesh.effects import DeliverUnicast, Effect
from weave.mesh.gossip.sender import GossipSender
from weave.mesh.messages import Unicast
from weave.mesh.routing.network import MeshTopologyView
from weave.model.names import PeerName


class UnicastRouter:
    """Send, relay and deliver unicast messages."""

    def __init__(
        self,
        local_peer: PeerName,
        network: MeshTopologyView,
        connections: Connections,
        sender: GossipSender,
        effects: list[Effect],
        refused: Counter[str],
    ) -> None:
        self._local_peer = local_peer
        self._topology_view = network
        self._connections = connections
        self._sender = sender
        self._effects = effects
        self._rejection_counts = refused

    def receive(self, connection: MeshConnection, message: Unicast) -> None:
        """Deliver or relay a received unicast message."""
        if message.hop_count == 0 and message.source != connection.peer:
            self._rejection_counts["unicast under another's name"] += 1
        elif message.hop_count >= limits.MAX_HOPS:
            self._rejection_counts["unicast in a loop"] += 1
        else:
            self.route(replace(message, hop_count=message.hop_count + 1))

    def route(self, message: Unicast) -> None:
        """Deliver a message to this peer, or send it to the next hop."""
        if message.destination == self._local_peer:
            self._effects.append(DeliverUnicast(message.source, message.kind, message.payload))
            return
        connection = self._next_hop(message.destination)
        if connection is None:
            self._rejection_counts["unicast without a route"] += 1
        elif not self._sender.send_or_queue_unicast(connection, message):
            self._rejection_counts["unicast over a congested link"] += 1

    def _next_hop(self, destination: PeerName) -> MeshConnection | None:
        chosen = self._connections.active_by_peer
        if destination in chosen:
            return chosen[destination]
        hop = self._topology_view.graph.next_hop(self._local_peer, destination)
        return None if hop is None else chosen.get(hop)
