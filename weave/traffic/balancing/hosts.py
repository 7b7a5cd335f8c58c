"""Classify the hosts of backends, from what presence says about them. No I/O."""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, replace

from weave.controllers.presence.view import Hosts, Presence
from weave.model.names import PeerName
from weave.traffic.balancing.pools import BackendAddress, Pool


@dataclass(frozen=True, slots=True)
class UsableBackendHosts:
    """The hosts whose backends this host may use. A router restart changes no field, and so no pool."""

    local_peer: PeerName
    serving: Hosts
    """The hosts whose backends get new connections, including this host."""
    standby: Hosts = frozenset()
    """The hosts that carry traffic, but whose backends get new connections only if no serving host has a backend."""
    last_resort: Hosts = frozenset()
    """The silent hosts whose backends get new connections if there is no other backend."""
    silent: Hosts = frozenset()
    """The hosts that carry no traffic, but may return. Their backends keep all their flows until the hosts fail."""
    failed: Hosts = frozenset()
    """The hosts whose backends lose their UDP flows, and the TCP connections that wait for an acknowledgement."""

    @classmethod
    def from_presence(cls, presence: Presence) -> UsableBackendHosts:
        """Return the classes of the hosts in a snapshot."""
        return cls(
            presence.local_peer,
            presence.serving,
            presence.standby & presence.carrying,
            presence.standby - presence.carrying,
            presence.retained - presence.carrying,
            presence.failed,
        )

    def with_standby(self, peers: Hosts) -> UsableBackendHosts:
        """Return these hosts, in which the serving hosts among `peers` are on standby."""
        return replace(self, serving=self.serving - peers, standby=self.standby | (self.serving & peers))

    def is_carrying(self, peer: PeerName) -> bool:
        """Return whether a host's backends are reachable."""
        return peer in self.serving or peer in self.standby

    def is_retained(self, peer: PeerName) -> bool:
        """Return whether a host's backends keep their idle TCP connections."""
        return self.is_carrying(peer) or peer in self.silent

    def select_for_new_connections[T](self, backends: Sequence[T], host_of: Callable[[T], PeerName | None]) -> list[T]:
        """Return the backends on the best class of hosts that has any."""
        for peers in (self.serving, self.standby, self.last_resort):
            if selected := [backend for backend in backends if host_of(backend) in peers]:
                return selected
        return []

    def add_inactive_backends(
        self, pool: Pool, hosts: Mapping[BackendAddress, PeerName], unready: Collection[BackendAddress] = ()
    ) -> Pool:
        """Return `pool` with the backends that get no new connections, each in the class that its host calls for.

        `hosts` has the host of every backend. The `unready` backends are draining or down.
        """
        inactive = frozenset(hosts.keys() - {*pool.active_backends})
        failed = frozenset(target for target, peer in hosts.items() if peer in self.failed)
        standby = inactive.difference(failed, unready)
        return replace(pool, standby_backends=standby, draining_backends=inactive - standby, failed_backends=failed)
