"""Find the ingress hosts through which replies to external clients must no longer be sent. No I/O."""

from collections.abc import Collection

from weave.controllers.presence.view import Presence
from weave.model.names import PeerName

MAX_DEPARTED_HOSTS = 64
"""How many hosts are remembered after they have left the network. The kernel's return paths may still use them."""


class IngressHostTracker:
    """Combines the presence of the hosts with their roles for the VIPs."""

    def __init__(self) -> None:
        self._known_hosts: frozenset[PeerName] = frozenset()
        self._departed_hosts: tuple[PeerName, ...] = ()

    def dead_ingress_hosts(
        self,
        presence: Presence,
        owners: Collection[PeerName],
        superseded: Collection[PeerName],
        advertisers: Collection[PeerName] = (),
    ) -> frozenset[PeerName]:
        """Return the former ingress hosts that no longer forward traffic.

        `owners` are the current VIP owners, and `superseded` the hosts that still claim a VIP after its failover. An
        owner's kernel keeps forwarding while its router is down. So does the kernel of the `advertisers` of a BGP
        route, for as long as the host carries traffic.
        """
        departed = [peer for peer in (*self._departed_hosts, *sorted(self._known_hosts)) if peer not in presence.states]
        self._departed_hosts = tuple(departed[-MAX_DEPARTED_HOSTS:])
        self._known_hosts = frozenset(presence.states)
        disconnected = self._known_hosts.union(self._departed_hosts) - presence.connected
        lost = disconnected - presence.carrying.intersection(advertisers)
        return lost.union(superseded).difference(owners) | disconnected.intersection(superseded)
