"""Sends heartbeats to the neighbours round-robin, and processes received heartbeats.

A heartbeat carries the root hashes of all gossip channels, for anti-entropy. Heartbeats need not detect dead hosts,
because TCP keep-alive does that (`weave.mesh.transport.link`). So each round goes only to a few neighbours, and idle
traffic barely grows with the number of neighbours. New connections with no measured RTT get heartbeats first.

A peer with many neighbours skips those that are in sync, as in the Trickle algorithm (RFC 6206). Every
`IDLE_HEARTBEAT_INTERVAL_S`, it sends to all neighbours in one batch, which costs less CPU time than many small rounds.
After a lost gossip entry, the peer that has the entry is out of sync, so the repair does not wait for that batch.
Neighbours across a WAN are skipped also in a small mesh, because their traffic may be metered.
"""

from heapq import nsmallest
from math import ceil
from typing import TYPE_CHECKING

from weave.mesh import limits
from weave.mesh.connections import Connections, MeshConnection
from weave.mesh.gossip.replication import Gossip
from weave.mesh.gossip.sender import GossipSender
from weave.mesh.messages import Heartbeat
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random

UNMEASURED_BONUS_S = limits.HEARTBEAT_ROUNDS * limits.HEARTBEAT_INTERVAL_S / 2
"""The head start in the heartbeat schedule for a connection whose RTT is not measured yet."""
_MICROSECONDS = 1_000_000


class HeartbeatScheduler:
    """The heartbeats of all connections of this peer."""

    def __init__(self, connections: Connections, gossip: Gossip, sender: GossipSender, rng: Random, now: float) -> None:
        self.next_round_at = now + rng.uniform(0, limits.HEARTBEAT_INTERVAL_S)
        """When the next round starts."""
        self._next_full_round_at = now
        self._wan_neighbours: frozenset[PeerName] = frozenset()
        self._connections = connections
        self._gossip = gossip
        self._sender = sender

    def set_wan_neighbours(self, peers: frozenset[PeerName]) -> None:
        """Set the neighbours whose connections cross a WAN."""
        self._wan_neighbours = peers

    def schedule_round_within(self, delay: float, now: float) -> None:
        """Start the next round of heartbeats within `delay` seconds."""
        self.next_round_at = min(self.next_round_at, now + delay)

    def send_round(self, now: float) -> None:
        """Send one round of heartbeats, on the few uncongested connections that have waited longest for one."""
        interval_s = limits.HEARTBEAT_INTERVAL_S
        self.next_round_at = (now // interval_s + 1) * interval_s  # all peers send together: see weave.clock
        count = max(limits.HEARTBEATS_PER_ROUND, ceil(len(self._connections) / limits.HEARTBEAT_ROUNDS))
        ready = [connection for connection in self._connections if not connection.is_congested]
        root_hashes = dict(self._gossip.root_hashes())
        has_many = len(self._connections) > limits.FEW_CONNECTIONS
        batched = {connection for connection in ready if has_many or connection.peer in self._wan_neighbours}
        if batched and now >= self._next_full_round_at:
            self._next_full_round_at = _next_full_round_at(now)
            count = len(ready)
        else:
            ready = [
                connection
                for connection in ready
                if not (connection in batched and _is_in_sync(connection, root_hashes))
            ]
        for connection in nsmallest(count, ready, key=_heartbeat_sort_key):
            self._send(connection, root_hashes, now)

    def send(self, connection: MeshConnection, now: float) -> None:
        """Send a heartbeat immediately."""
        self._send(connection, dict(self._gossip.root_hashes()), now)

    def _send(self, connection: MeshConnection, root_hashes: dict[str, int], now: float) -> None:
        held = (
            round((now - connection.heartbeat_received_at) * _MICROSECONDS)
            if connection.remote_heartbeat_timestamp
            else 0
        )
        stamp = 1 + round((now - connection.opened_at) * _MICROSECONDS)
        connection.heartbeat_sent_at = now
        connection.sent_root_hashes = root_hashes
        self._sender.send(
            connection, Heartbeat(stamp, connection.remote_heartbeat_timestamp, held, tuple(root_hashes.items()))
        )

    def on_heartbeat(self, connection: MeshConnection, message: Heartbeat, now: float) -> None:
        """Store the root hashes of a received heartbeat, and compute the round-trip time."""
        connection.remote_heartbeat_timestamp = message.timestamp
        connection.heartbeat_received_at = now
        connection.remote_root_hashes = dict(message.root_hashes)
        if message.echoed_timestamp:
            sent_at = connection.opened_at + message.echoed_timestamp / _MICROSECONDS
            connection.rtt_s = max(0.0, now - sent_at - message.echo_delay_us / _MICROSECONDS)


def _next_full_round_at(now: float) -> float:
    """Return the time of the next round to all neighbours: one tick after the resyncs, which would inflate the RTT."""
    interval_s, offset_s = limits.IDLE_HEARTBEAT_INTERVAL_S, limits.HEARTBEAT_INTERVAL_S
    return ((now - offset_s) // interval_s + 1) * interval_s + offset_s


def _is_in_sync(connection: MeshConnection, root_hashes: dict[str, int]) -> bool:
    """Return whether both ends have reported the current root hashes, and the RTT is known."""
    return connection.rtt_s is not None and connection.sent_root_hashes == root_hashes == connection.remote_root_hashes


def _heartbeat_sort_key(connection: MeshConnection) -> tuple[float, int]:
    bonus_s = UNMEASURED_BONUS_S if connection.rtt_s is None else 0.0
    return connection.heartbeat_sent_at - bonus_s, connection.connection_id
