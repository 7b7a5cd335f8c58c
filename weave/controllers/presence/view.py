"""`Presence`: an immutable snapshot of the state of all hosts. No I/O.

DNS, services, VIPs and the report read these sets, and combine them with no timer of their own:

    serving  <=  carrying  <=  retained
    standby  <=  retained, and has no serving host

Every set of hosts that work includes this host.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from weave.api.presence import HostState
from weave.model.names import PeerName

Hosts = frozenset[PeerName]


@dataclass(frozen=True, slots=True)
class Presence:
    """What this host knows about the state of all hosts."""

    local_peer: PeerName
    states: Mapping[PeerName, HostState] = field(default_factory=dict)
    connected: Hosts = frozenset()
    """The hosts whose router is reachable over the mesh."""
    reconnected: Hosts = frozenset()
    """The connected hosts that have just returned, and may not have synced yet."""
    carrying: Hosts = frozenset()
    """The hosts that carry traffic: their router is connected, or their containers answer through the tunnel."""
    unverified: Hosts = frozenset()
    """The carrying hosts that the mesh has just lost, and whose probes have no verdict yet."""
    serving: Hosts = frozenset()
    """The hosts whose containers get new traffic."""
    standby: Hosts = frozenset()
    """The hosts whose containers get new traffic only as a last resort."""
    retained: Hosts = frozenset()
    """The hosts whose containers keep their idle connections."""
    failed: Hosts = frozenset()
    """The hosts whose containers lose their UDP flows, and the TCP connections that wait for an acknowledgement."""
    is_isolated: bool = False
    """Whether this host reaches neither a peer nor its LAN. No host fails then."""
    is_starting: bool = False
    """Whether this router has started recently, so that unknown hosts may be restarting rather than gone."""

    def state_of(self, peer: PeerName) -> HostState:
        """Return the state of a host. An unknown host is unreachable."""
        return self.states.get(peer, HostState.UNREACHABLE)

    def in_state(self, state: HostState) -> Hosts:
        """Return the known hosts that are in a state."""
        return frozenset(peer for peer, host_state in self.states.items() if host_state is state)

    def without(self, peers: Hosts) -> Presence:
        """Return this snapshot without some hosts."""
        return replace(
            self,
            states={peer: state for peer, state in self.states.items() if peer not in peers},
            connected=self.connected - peers,
            reconnected=self.reconnected - peers,
            carrying=self.carrying - peers,
            unverified=self.unverified - peers,
            serving=self.serving - peers,
            standby=self.standby - peers,
            retained=self.retained - peers,
            failed=self.failed - peers,
        )
