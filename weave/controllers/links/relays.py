"""Choose the relay hosts for sleeve traffic to peers that cannot be reached directly. No I/O.

A relay is a third host that has a sleeve session with both peers. Hosts that are linked by plain VXLAN or by kernel
tunnels normally have no sleeve session. So a host that needs a relay asks candidate relays for *standby* sessions,
which carry no container traffic yet. Both peers select candidates by the same rule, and prefer hosts that are connected
to both. A standby request expires unless it is repeated.
"""

from collections.abc import Collection, Iterable, Mapping
from math import inf

from weave.model.names import PeerName
from weave.net.sleeve.model import PeerStatus

KIND = "standby"
"""Kind of the unicast message that requests a session. It has no content."""
RELAYS_PER_PEER = 2
"""Relays for each unreachable peer, so that one may fail."""
REFRESH_S = 20.0
REQUEST_TTL_S = 60.0
"""How long a request is valid. It survives the loss of two refreshes."""


class StandbyRelaySessions:
    """Tracks the sleeve sessions that stay open in case a relay is needed: requested by this host, or by its peers."""

    def __init__(self) -> None:
        self._request_expiry_by_client: dict[PeerName, float] = {}
        self._chosen_relays: frozenset[PeerName] = frozenset()
        self._requested_relays: frozenset[PeerName] = frozenset()
        self._next_session_refresh_at = inf

    def record_session_request(self, client: PeerName, now: float) -> None:
        """Record a peer's request to keep a sleeve session open, so that this host can act as the peer's relay."""
        self._request_expiry_by_client[client] = now + REQUEST_TTL_S

    def choose_relays(
        self, unreachable: Mapping[PeerName, frozenset[PeerName]], candidates: Collection[PeerName], now: float
    ) -> list[PeerName]:
        """Choose relays for the peers in `unreachable`; return the relays to ask now to keep a sleeve session open.

        `unreachable` maps each peer that may need a relay to the hosts that are connected to both that peer and this
        host. Those hosts are preferred among `candidates`, the hosts that can relay.
        """
        self._chosen_relays = frozenset(
            helper for between in unreachable.values() for helper in _best_relays(candidates, between)
        )
        if not self._chosen_relays:
            self._next_session_refresh_at = inf
            return []
        if not now < self._next_session_refresh_at < inf:
            self._next_session_refresh_at = now + REFRESH_S
            self._requested_relays = frozenset()
        fresh = self._chosen_relays - self._requested_relays
        self._requested_relays = self._chosen_relays
        return sorted(fresh)

    def peers_needing_session(self, now: float) -> frozenset[PeerName]:
        """Return the relays that this host has chosen, and the peers that have asked this host to be their relay."""
        self._request_expiry_by_client = {
            client: until for client, until in self._request_expiry_by_client.items() if until > now
        }
        return self._chosen_relays | self._request_expiry_by_client.keys()

    def deadline(self) -> float:
        """Return the time at which the next request for a standby relay session expires or must be repeated."""
        return min(self._next_session_refresh_at, *self._request_expiry_by_client.values(), inf)


def peers_needing_relay(by_sleeve: Iterable[PeerName], statuses: Mapping[str, PeerStatus]) -> frozenset[PeerName]:
    """Return the peers whose sleeve session is down or relayed. Omit idle links and peers without a status."""
    return frozenset(
        peer
        for peer in by_sleeve
        if peer in statuses and not statuses[peer].idle and (not statuses[peer].established or statuses[peer].helper)
    )


def _best_relays(candidates: Collection[PeerName], peers: frozenset[PeerName]) -> list[PeerName]:
    return sorted(candidates, key=lambda peer: (peer not in peers, peer))[:RELAYS_PER_PEER]
