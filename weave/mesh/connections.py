"""The control connections of this peer: tracks the remote peers, and detects dead and duplicate connections.

Two peers that dial each other simultaneously have two connections. Both stay open until data has arrived on both. Then
the peer with the lower name closes all but the oldest connection. Because only one peer decides, both peers keep the
same connection, and because data has arrived on it, that connection works.
"""

from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf

from weave.mesh import limits
from weave.mesh.gossip.outbox import Outbox
from weave.mesh.messages import Unicast
from weave.mesh.peers import RemotePeer
from weave.mesh.routing.topology import LinkRecord
from weave.mesh.views import ConnectionView
from weave.model.names import PeerName

MAX_PREVIOUS_PROCESSES = 8
"""How many previous router processes of a peer are tracked. If one of them reconnects, the peer has a clone."""


@dataclass(slots=True, eq=False)
class MeshConnection:
    """A control connection; it is established once the remote peer's first message has been received."""

    connection_id: int
    remote: RemotePeer
    address: str
    outbound: bool
    opened_at: float
    last_received_at: float
    is_established: bool = False
    is_congested: bool = False
    rtt_s: float | None = None
    remote_heartbeat_timestamp: int = 0
    """The time stamp in the last heartbeat received."""
    heartbeat_received_at: float = 0.0
    """When the last heartbeat was received."""
    heartbeat_sent_at: float = 0.0
    """When the last heartbeat was sent."""
    sent_root_hashes: dict[str, int] = field(default_factory=dict)
    """The root hashes of the gossip channels in the last heartbeat sent."""
    remote_root_hashes: dict[str, int] = field(default_factory=dict)
    """The root hashes of the gossip channels in the last heartbeat received."""
    outbox: Outbox = field(default_factory=Outbox)
    queued_unicasts: deque[Unicast] = field(default_factory=deque)
    """Unicast messages that are queued while the connection is congested."""

    @property
    def peer(self) -> PeerName:
        """Return the name of the remote peer."""
        return self.remote.name


class Connections:
    """The control connections of this peer, indexed by connection ID."""

    def __init__(self, local_peer: PeerName) -> None:
        self._local_peer = local_peer
        self._connections_by_id: dict[int, MeshConnection] = {}
        self.active_by_peer: dict[PeerName, MeshConnection] = {}
        """The active connection to each peer: the oldest established connection."""
        self._duplicate_opened_at: dict[PeerName, float] = {}
        """Peers with several connections, and when the newest of these connections was opened."""
        self._replaced_process_uids: dict[PeerName, tuple[int, ...]] = {}
        """The uids of each peer's previous router processes, the latest last."""

    def __iter__(self) -> Iterator[MeshConnection]:
        return iter(self._connections_by_id.values())

    def __len__(self) -> int:
        return len(self._connections_by_id)

    def get(self, connection_id: int) -> MeshConnection | None:
        """Return the connection with this ID."""
        return self._connections_by_id.get(connection_id)

    def add(self, connection: MeshConnection) -> None:
        """Add a new connection."""
        self._connections_by_id[connection.connection_id] = connection

    def remove(self, connection: MeshConnection) -> None:
        """Remove a connection."""
        del self._connections_by_id[connection.connection_id]
        if len(self.connections_to(connection.peer)) < 2:
            self._duplicate_opened_at.pop(connection.peer, None)
        self._select_active_connection(connection.peer)

    def mark_established(self, connection: MeshConnection) -> None:
        """Mark a connection as established."""
        connection.is_established = True
        self._select_active_connection(connection.peer)

    def connections_to(self, peer: PeerName) -> list[MeshConnection]:
        """Return the connections to a peer, the oldest first."""
        connections = [other for other in self._connections_by_id.values() if other.peer == peer]
        return sorted(connections, key=lambda other: other.connection_id)

    def pre_restart_connections(self, connection: MeshConnection) -> list[MeshConnection]:
        """Return the stale connections to the same peer, left over from before that peer's router restarted."""
        others = self.connections_to(connection.peer)
        return [other for other in others if other.remote.uid != connection.remote.uid]

    def mark_remote_restarted(self, connection: MeshConnection) -> None:
        """Record that the router process at the remote end of a connection was replaced by a newer process."""
        uids = self._replaced_process_uids.pop(connection.peer, ())
        self._replaced_process_uids[connection.peer] = (*uids, connection.remote.uid)[-MAX_PREVIOUS_PROCESSES:]
        if len(self._replaced_process_uids) > limits.MAX_OWNERS:
            del self._replaced_process_uids[next(iter(self._replaced_process_uids))]

    def is_from_cloned_peer(self, connection: MeshConnection) -> bool:
        """Return whether a new connection reveals a clone: two running routers with the same key.

        That is the case if a router process that seemed to have been replaced reconnects while its replacement is still
        connected.
        """
        is_back = connection.remote.uid in self._replaced_process_uids.get(connection.peer, ())
        return is_back and any(
            other.remote.uid != connection.remote.uid for other in self.connections_to(connection.peer)
        )

    def exceeds_limit(self, connection: MeshConnection) -> bool:
        """Return whether the remote process has more than `MAX_CONNECTIONS_OF_PEER` connections to this peer."""
        same = [other for other in self.connections_to(connection.peer) if other.remote.uid == connection.remote.uid]
        return len(same) > limits.MAX_CONNECTIONS_OF_PEER

    def record_duplicate_connections(self, connection: MeshConnection, now: float) -> list[MeshConnection]:
        """Return the existing connections that a new connection duplicates: those to the same remote process."""
        others = [other for other in self.connections_to(connection.peer) if other is not connection]
        if others:
            self._duplicate_opened_at[connection.peer] = now
        return others

    def duplicates_to_close(self, peer: PeerName) -> list[MeshConnection]:
        """Return the duplicate connections to a peer that should be closed: all except the oldest.

        Only the peer with the lower name closes duplicates, and only after new data has arrived on every connection.
        """
        if peer not in self._duplicate_opened_at or self._local_peer > peer:
            return []
        local = self.connections_to(peer)
        if not all(
            other.is_established and other.last_received_at > self._duplicate_opened_at[peer] for other in local
        ):
            return []
        del self._duplicate_opened_at[peer]
        return local[1:]

    def expired_connections(self, now: float) -> list[MeshConnection]:
        """Return the connections whose idle timeout has expired."""
        return [other for other in self._connections_by_id.values() if self._timeout_at(other) <= now]

    def next_timeout_at(self) -> float:
        """Return the earliest idle deadline of all connections."""
        return min(map(self._timeout_at, self._connections_by_id.values()), default=inf)

    def _timeout_at(self, connection: MeshConnection) -> float:
        """Return the time at which a connection times out for lack of received data.

        A shorter timeout applies if the peer sends data only on a newer connection. The peer has then probably closed
        this connection, and its FIN or RST was lost.
        """
        dead_at = connection.last_received_at + limits.DEAD_AFTER_S
        started = self._duplicate_opened_at.get(connection.peer, inf)
        if connection.last_received_at <= started < dead_at and any(
            other.last_received_at > started for other in self.connections_to(connection.peer)
        ):
            return min(dead_at, started + limits.ABANDONED_AFTER_S)
        return dead_at

    def extend_timeouts_after_resume(self, now: float) -> None:
        """Extend the timeouts of all connections, because this process was suspended."""
        for connection in self._connections_by_id.values():
            connection.last_received_at = max(connection.last_received_at, now - limits.DEAD_AFTER_S / 2)

    def topology_link_records(self) -> tuple[LinkRecord, ...]:
        """Return the topology links to gossip: one for each connected peer, sorted."""
        best = dict(self.active_by_peer)
        for connection in self._connections_by_id.values():
            best.setdefault(connection.peer, connection)
        ordered = sorted(best.items())
        return tuple(LinkRecord(name, other.outbound, other.address, other.is_established) for name, other in ordered)

    def connection_snapshots(self) -> list[ConnectionView]:
        """Return snapshots of all connections, the oldest first."""
        return [
            ConnectionView(
                connection_id=other.connection_id,
                peer=other.peer,
                nickname=other.remote.nickname,
                address=other.address,
                outbound=other.outbound,
                established=other.is_established,
                opened_at=other.opened_at,
                rtt_s=other.rtt_s,
                congested=other.is_congested,
                features=other.remote.features,
            )
            for other in sorted(self._connections_by_id.values(), key=lambda other: other.connection_id)
        ]

    def _select_active_connection(self, peer: PeerName) -> None:
        established = [other for other in self.connections_to(peer) if other.is_established]
        if established:
            self.active_by_peer[peer] = established[0]
        else:
            self.active_by_peer.pop(peer, None)
