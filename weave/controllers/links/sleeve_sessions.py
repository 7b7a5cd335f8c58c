"""Give the sleeve process its sessions: with the peers whose traffic it carries, and with standby relays.

The process and its device are removed when no peer needs them. `link_manager` calls this module in each pass.
"""

from collections.abc import Sequence
from dataclasses import replace
from math import inf

import trio

from weave.api.report import MODE_SLEEVE, LinkCondition
from weave.config.settings import Settings
from weave.controllers.links.link_modes import LinkModeSelector
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.links.relays import KIND as STANDBY_KIND
from weave.controllers.links.relays import StandbyRelaySessions, peers_needing_relay
from weave.controllers.links.wan import WanLinks
from weave.controllers.peer_state import LocalPeerState
from weave.model.addresses import mac_bytes
from weave.model.names import PeerName
from weave.net.datapath import Datapath
from weave.net.model import DatapathConfig, Endpoint, Remote
from weave.net.sleeve.control.client import SleeveClient, SleeveConfig
from weave.net.sleeve.control.messages import Keys
from weave.net.sleeve.protocol.keys import sleeve_psk

SLEEVE_UNUSED_S = 30.0
"""The sleeve process and its device are removed after this time without a peer. A flapping link keeps them."""


def sleeve_config(settings: Settings, state: LocalPeerState, datapath: Datapath, psks: Sequence[bytes]) -> SleeveConfig:
    """Return the configuration of the sleeve process. Its socket is in the same directory as the control socket."""
    return SleeveConfig(
        socket=settings.sleeve_socket,
        device=DatapathConfig(state.identity.public.name).sleeve,
        listen=settings.host,
        port=settings.port,
        most=datapath.largest_payload,
        keys=Keys(state.identity.static_private, tuple(sleeve_psk(psk) for psk in psks)),
        is_apart=settings.standalone_sleeve,
    )


class SleeveSessions:
    """Derives the peers of the sleeve process from the link modes, the WAN links and the relay requests."""

    def __init__(
        self, mesh: MultiClusterMeshView, datapath: Datapath, sleeve: SleeveClient, modes: LinkModeSelector
    ) -> None:
        self._mesh = mesh
        self._datapath = datapath
        self._sleeve = sleeve
        self._modes = modes
        self._standby_relays = StandbyRelaySessions()
        self._wan_links = WanLinks()
        self._was_sleeve_needed = True
        """Whether the last pass needed the sleeve. The previous router process may have needed it."""
        self._stop_idle_sleeve_at = inf

    def deadline(self) -> float:
        """Return the time at which the idle sleeve or a standby session needs the next pass."""
        return min(self._stop_idle_sleeve_at, self._standby_relays.deadline())

    def record_relay_request(self, client: PeerName) -> None:
        """Record that a peer wants a standby session with this host."""
        self._standby_relays.record_session_request(client, trio.current_time())

    def have_wan_links_changed(self) -> bool:
        """Return whether the WAN links have changed since `update_wan_links`."""
        return self._wan_links != self._mesh.find_wan_links()

    def update_wan_links(self) -> None:
        """Find the links that cross a WAN, and make the mesh reduce its idle traffic on them."""
        wan_links = self._mesh.find_wan_links()
        if wan_links.neighbours != self._wan_links.neighbours:
            self._mesh.set_wan_neighbours(wan_links.neighbours)
        self._wan_links = wan_links

    def choose_standby_peers(self) -> frozenset[PeerName]:
        """Return the peers that need a sleeve session without traffic: for relaying, or for a pending fallback.

        A relay that carries traffic keeps its session while any of the three routers restarts.
        """
        falling_back = {link.peer for link in self._modes.links if LinkCondition.KERNEL_PATH_KEPT in link.reason_codes}
        active_relays = {PeerName(status.helper) for status in self._sleeve.statuses.values() if status.helper}
        return (self._request_standby_relays() | falling_back | active_relays).intersection(
            self._modes.sleeve_peer_configs
        )

    def configure(self, remotes: Sequence[Remote], endpoints: Sequence[Endpoint], standby: frozenset[PeerName]) -> bool:
        """Send the sleeve process its peers and the MACs reachable through each peer; return whether it has peers."""
        peers = {
            remote.peer for remote in remotes if remote.vtep is None and remote.peer in self._modes.sleeve_peer_configs
        }
        macs = {mac_bytes(endpoint.mac): str(endpoint.peer) for endpoint in endpoints if endpoint.peer in peers}
        on_demand = self._on_demand_peers() - standby
        rendezvous_relays = self._wan_links.rendezvous_relays | self._mesh.rendezvous_relays
        desired = [
            replace(
                config,
                standby=peer not in peers,
                on_demand=peer in on_demand,
                other_cluster=peer in self._mesh.joined_cluster_peers,
                rendezvous=peer in rendezvous_relays,
            )
            for peer, config in sorted(self._modes.sleeve_peer_configs.items())  # a peer may have left during the pass
            if peer in peers or peer in standby
        ]
        self._sleeve.configure(desired, macs)
        return bool(desired)

    async def stop_if_idle(self, *, is_needed: bool) -> None:
        """End the sleeve process and remove its device, once no peer has needed them for `SLEEVE_UNUSED_S`."""
        now = trio.current_time()
        if is_needed:
            self._stop_idle_sleeve_at = inf
        elif self._was_sleeve_needed:
            self._stop_idle_sleeve_at = now + SLEEVE_UNUSED_S
        self._was_sleeve_needed = is_needed
        if now >= self._stop_idle_sleeve_at:
            if await self._sleeve.stop():
                await self._datapath.remove_sleeve()
            self._stop_idle_sleeve_at = inf

    def _on_demand_peers(self) -> frozenset[PeerName]:
        """Return the hosts of this cluster and of joined clusters to which the sleeve link may become idle."""
        return self._wan_links.on_demand_peers | self._mesh.on_demand_link_peers

    def _request_standby_relays(self) -> frozenset[PeerName]:
        """Ask the chosen relay hosts to keep a sleeve session open, in case this host needs a relay.

        Return those relay hosts, and the peers that have asked the same of this host.
        """
        now = trio.current_time()
        by_sleeve = {
            link.peer for link in self._modes.links if link.mode == MODE_SLEEVE and self._mesh.is_reachable(link.peer)
        }
        lost = peers_needing_relay(by_sleeve, self._sleeve.statuses)
        able = {
            peer
            for peer in self._modes.sleeve_capable_peers
            if self._mesh.is_reachable(peer) and peer not in lost and peer not in self._modes.vxlan_unreachable_peers
        }
        # If all peers use the sleeve, sessions with all possible relays exist already.
        needing_relay = lost if able <= by_sleeve else by_sleeve
        connected = {view.peer for view in self._mesh.connections() if view.established}
        cut_off = {
            peer.name: frozenset(link.peer for link in peer.links if link.established and link.peer in connected)
            for peer in self._mesh.peers()
            if peer.name in needing_relay
        }
        # A standby session would keep an on-demand link active. That link wakes by itself without a rendezvous relay.
        able -= by_sleeve & self._on_demand_peers()
        for helper in self._standby_relays.choose_relays(cut_off, able, now):
            self._mesh.send(helper, STANDBY_KIND, b"")
        return self._standby_relays.peers_needing_session(now)
