"""Track unreachable hosts, to stop sending replies for external clients through a failed ingress host. No I/O."""

from collections.abc import Collection

from weave.names import PeerName

RETENTION_S = 3600.0
"""How long an unreachable host is tracked: as long as the kernel remembers a connection's ingress host."""
GRACEFUL_RESTART_S = 150.0
"""The time after which an unreachable host gets no BGP traffic. Graceful restart retains its routes for 120 s."""


class UnreachableHostTracker:
    """Tracks unreachable hosts, including hosts that have left the mesh permanently."""

    def __init__(self) -> None:
        self._reachable_peers: frozenset[PeerName] = frozenset()
        self._unreachable_since: dict[PeerName, float] = {}

    def update(self, known: Collection[PeerName], reachable: Collection[PeerName], now: float) -> None:
        """Record which hosts the mesh knows, and which of them are reachable."""
        unreachable = {*known, *self._reachable_peers, *self._unreachable_since} - {*reachable}
        since = {peer: self._unreachable_since.get(peer, now) for peer in unreachable}
        self._unreachable_since = {peer: start for peer, start in since.items() if now < start + RETENTION_S}
        self._reachable_peers = frozenset(reachable)

    def dead_ingress_hosts(
        self,
        owners: Collection[PeerName],
        superseded: Collection[PeerName],
        now: float,
        advertisers: Collection[PeerName] = (),
    ) -> frozenset[PeerName]:
        """Return the former ingress hosts that are presumed dead and no longer forward traffic.

        `owners` are the current VIP owners, and `superseded` the hosts that still claim a VIP after its failover. Being
        unreachable does not make an owner dead, because its kernel keeps forwarding after a router crash. The
        `advertisers` of a BGP route count as dead only after the graceful restart time.
        """
        lost = {
            peer
            for peer, start in self._unreachable_since.items()
            if peer not in advertisers or start + GRACEFUL_RESTART_S <= now
        }
        return frozenset((lost | {*superseded}) - {*owners} | (self._unreachable_since.keys() & {*superseded}))
