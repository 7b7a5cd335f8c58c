"""Track which peers are connected, and at which addresses, so that these peers are not dialled again."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from weave.mesh.dialing.dial_address import host_of

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from weave.model.names import PeerName


class LiveConnection(NamedTuple):
    """An open control connection, with its peer, its addresses and its direction."""

    peer: PeerName
    remote_address: str | None
    """The observed remote address as normalized `host:port`; None if that address is invalid."""
    is_outbound: bool
    dialled_address: str | None
    """The dialled address as normalized `host:port`; None for an inbound connection."""
    opened_at: float


@dataclass(frozen=True, slots=True)
class ConnectedPeers:
    """The connected peers and their addresses at one moment."""

    peers: frozenset[PeerName]
    addresses: frozenset[str]
    """The addresses that are known to belong to a connected peer."""


class LiveConnectionTable:
    """The live connections, indexed by connection ID. A peer may briefly have several connections."""

    def __init__(self, addresses_of: Callable[[PeerName], Sequence[str]]) -> None:
        self._get_peer_addresses = addresses_of
        self._connections_by_id: dict[int, LiveConnection] = {}

    def __len__(self) -> int:
        return len(self._connections_by_id)

    def add(self, connection_id: int, link: LiveConnection) -> None:
        """Add a connection."""
        self._connections_by_id[connection_id] = link

    def remove(self, connection_id: int) -> LiveConnection | None:
        """Remove and return a connection; return None if it is unknown."""
        return self._connections_by_id.pop(connection_id, None)

    def outbound_connections(self) -> list[tuple[int, LiveConnection]]:
        """Return the outbound connections, the oldest first."""
        return [(connection_id, link) for connection_id, link in self._connections_by_id.items() if link.is_outbound]

    def peers(self) -> frozenset[PeerName]:
        """Return the connected peers."""
        return frozenset(link.peer for link in self._connections_by_id.values())

    def remote_ips(self) -> dict[PeerName, str]:
        """Return the remote IP of each connected peer."""
        return {
            link.peer: host_of(link.remote_address)
            for link in self._connections_by_id.values()
            if link.remote_address is not None
        }

    def connected_peers(self) -> ConnectedPeers:
        """Return the connected peers and the addresses at which they are reachable."""
        return ConnectedPeers(
            self.peers(),
            frozenset(key for link in self._connections_by_id.values() for key in self.verified_peer_addresses(link)),
        )

    def verified_peer_addresses(self, link: LiveConnection) -> set[str]:
        """Return the addresses that a connection proves to belong to its peer.

        A peer could publish false addresses. So a published address counts only if its IP matches the remote IP of the
        connection.
        """
        keys = {link.dialled_address, link.remote_address if link.is_outbound else None}
        if link.remote_address is not None:
            host = host_of(link.remote_address)
            keys.update(key for key in self._get_peer_addresses(link.peer) if host_of(key) == host)
        return {key for key in keys if key is not None}
