"""Program the kernel with the remote endpoints from gossip, and choose the link to each peer.

A gossip change triggers the reconciler. The reconciler passes the complete desired state to the datapath, which applies
the difference. Changes that arrive during a pass are applied together in the next pass. Forwarding entries of the
previous router process stay until the peers have announced their endpoints, so that a restart does not interrupt
connections.
"""

import logging
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING, TypeVar

import trio

from weave.addresses import IPAddress, IPNetwork, ip_address, ip_network, mac_bytes, parse_host_ip
from weave.api.report import BEHIND_NAT, MODE_NONE, MODE_SLEEVE, MODE_VXLAN, LinkCondition
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.endpoint_table import EndpointTable
from weave.controllers.containers.endpoints import CHANNEL, decode_endpoint, key_to_mac
from weave.controllers.links.adopted_entries import AdoptedFdbEntries
from weave.controllers.links.interface_proof import POLL_INTERVAL_S
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.links.multicast import MulticastController
from weave.controllers.links.proof_store import ProvedInterfaceStore, VerifiedAddressStore
from weave.controllers.links.relays import KIND as STANDBY_KIND
from weave.controllers.links.relays import StandbyRelaySessions, peers_needing_relay
from weave.controllers.links.underlay import (
    LinkDecision,
    LocalLinkCapabilities,
    PeerUnderlay,
    choose_link_mode,
    degrade_to_sleeve,
    has_nat_on_path,
    is_in_subnets,
    keep_kernel_path,
    sleeve_candidate_addresses,
    upgrade_to_tunnel,
    wants_encrypted_tunnel,
)
from weave.controllers.links.wan import WanLinks
from weave.errors import EnvironmentFailure, RemoteError
from weave.hooks import AsyncHook
from weave.logs import fields
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.identity import static_key_of
from weave.mesh.limits import MAX_ADDRESSES
from weave.mesh.service import OBSERVED_ADDRESS, TRUSTS_LOCAL
from weave.mesh.views import ConnectionView, PeerView
from weave.names import PeerName
from weave.net import (
    INNER_NETWORK,
    Datapath,
    Endpoint,
    Key,
    PeerConfig,
    Remote,
    SegmentMtu,
    SleeveClient,
    TunnelSupport,
    VxlanProber,
    VxlanWay,
    inner_address,
    read_claim,
    read_features,
    sleeve_psk,
)
from weave.system.reconciler import Reconciler

if TYPE_CHECKING:
    from weave.controllers.links.direct import DirectRoutingController
    from weave.net import SecureLinks, TunnelPeer

log = logging.getLogger("weave.links")
T = TypeVar("T")

DEBOUNCE_S = 0.02
"""All changes of one burst of gossip are applied in one pass."""
MAX_BACKOFF_S = 2.0
"""Containers on other hosts are unreachable while a pass fails, so retries stay frequent."""
STARTING_S = 6.0
"""A new link without an answer is reported as starting for this time: the sleeve handshakes and measures first."""
ENCRYPTED = "encrypted"
SLEEVE_UNUSED_S = 30.0
"""The sleeve process and its device are removed after this time without a peer. A flapping link keeps them."""
CAN_SLEEVE = "sleeve"
CAN_VXLAN = "vxlan"
CARRIES = "mtu"
PROVES = "proves"
"""Features that a peer publishes in the mesh."""
DRIFT_RESYNC_S = 30.0
"""The kernel notifies the router of most drift at once. The resync finds the rest, such as a changed sysctl."""


class LinkManager:
    """Reconciles the kernel's forwarding entries and devices with the remote endpoints and the links to peers."""

    def __init__(
        self,
        settings: Settings,
        mesh: MultiClusterMeshView,
        datapath: Datapath,
        sleeve: SleeveClient,
        capabilities: LocalLinkCapabilities,
        multicast: MulticastController,
        prober: VxlanProber,
        secure: "SecureLinks | None" = None,
        direct: "DirectRoutingController | None" = None,
        *,
        on_links_updated: Callable[[], None],
    ) -> None:
        self.rejected_endpoint_counts: Counter[str] = Counter()
        self.before_forwarding = AsyncHook[[]]()
        """Awaited in each pass, after the links and endpoints are chosen, and before they are programmed."""
        self.links: list[LinkDecision] = []
        self._mode_and_start_by_peer: dict[PeerName, tuple[str, float]] = {}
        """The mode of the link to each reachable peer, and since when."""
        self.datapath_error: str | None = None
        """Why the kernel could not be programmed for any peer. Errors of single devices are not included."""
        self._on_links_updated = on_links_updated
        self._settings = settings
        self._mesh = mesh
        self._datapath = datapath
        self._sleeve = sleeve
        self._capabilities = capabilities
        self._encrypted_tunnels = secure
        self._multicast = multicast
        self._vxlan_prober = prober
        self.direct_routing = direct
        """Chooses the hosts that get packets without VXLAN; None if direct links are off."""
        self._vxlan_unreachable_peers: dict[PeerName, IPAddress] = {}
        """Peers that plain VXLAN does not reach, with the addresses to which its probes go."""
        self._vxlan_paths_to_probe: dict[PeerName, VxlanWay] = {}
        """The paths on which plain VXLAN must be probed."""
        self._last_reconcile_duration_s = 0.0
        """Duration of the last pass that programmed the kernel."""
        self._standby_relays = StandbyRelaySessions()
        self._wan_links = WanLinks()
        self.segment_mtu = SegmentMtu(datapath.carries, present=datapath.mtu, floor=datapath.least_mtu)
        self._sleeve_capable_peers: set[PeerName] = set()
        self._tunnel_support: dict[PeerName, TunnelSupport] = {}
        """The encrypted tunnels that the peers' kernels support."""
        self._sleeve_peer_configs: dict[PeerName, PeerConfig] = {}
        """Key and addresses of each peer, for the sleeve."""
        self.endpoint_table = EndpointTable()
        self.joined_cluster_endpoints = EndpointTable()
        """The endpoints of joined clusters. They are only programmed into the kernel, and `endpoints` omits them."""
        self._reconciler = Reconciler(
            "links",
            self._program_datapath,
            impact="cannot program the links to other hosts",
            debounce_s=DEBOUNCE_S,
            max_backoff_s=MAX_BACKOFF_S,
        )
        self._drift_reconciler = Reconciler(
            "datapath",
            self._repair_drift,
            impact="cannot repair the datapath",
            watch=self._watch_drift,
            resync_s=DRIFT_RESYNC_S,
        )
        self._has_datapath_drifted = False
        self._adopted_fdb_entries = AdoptedFdbEntries({}, now=0.0)
        self._was_sleeve_needed = True
        """Whether the last pass needed the sleeve. The previous router process may have needed it."""
        self._stop_idle_sleeve_at = inf
        self._last_underlay_addresses: tuple[IPAddress, ...] = ()
        self._reflexive_addresses: frozenset[IPAddress] = frozenset()
        """Addresses of this host at which another host has seen it."""
        self._verified_addresses = VerifiedAddressStore(settings.socket)
        self._proved_interfaces = ProvedInterfaceStore(settings.socket, datapath.find_underlay_route)
        self._last_connected_peer_addresses: dict[PeerName, str] = {}
        """The addresses of the connected peers at the last decision."""

    def links_with_direct_routing_state(self) -> Sequence[LinkDecision]:
        """Return the links to peers, for the status report."""
        return self.links if self.direct_routing is None else self.direct_routing.annotate_direct_routing(self.links)

    def peers_with_recent_mode_change(self) -> frozenset[PeerName]:
        """Return the peers whose link entered its current mode, such as VXLAN, within the last `STARTING_S`."""
        now = trio.current_time()
        return frozenset(peer for peer, (_, since) in self._mode_and_start_by_peer.items() if now < since + STARTING_S)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="links",
            tasks=(self.run, self._drift_reconciler.run),
            gossip_handlers={CHANNEL: self.apply_endpoint_gossip},
            on_peers_changed=lambda _: self.schedule_reconcile(),
            message_handlers={STANDBY_KIND: lambda peer, _: self.accept_relay_request(peer)},
        )

    def endpoints(self) -> Sequence[Endpoint]:
        """Return the remote endpoints, one for each MAC, sorted by MAC.

        If several peers announce the same MAC, a reachable peer takes precedence over an unreachable peer.
        """
        self.endpoint_table.set_reachable_peers(self._mesh.reachable_peers())
        return self.endpoint_table.endpoints()

    def reachable_endpoints(self) -> list[Endpoint]:
        """Return the remote endpoints of reachable peers."""
        reachable = self._mesh.reachable_peers()
        return [endpoint for endpoint in self.endpoints() if endpoint.peer in reachable]

    def apply_endpoint_gossip(self, changes: Sequence[ChannelChange]) -> None:
        """Apply the container endpoints that other peers have announced. Count and ignore invalid announcements."""
        for change in changes:
            endpoint = None
            if change.value is not None:
                try:
                    endpoint = decode_endpoint(change.owner, change.key, change.value)
                except RemoteError as exc:
                    self.rejected_endpoint_counts["bad endpoint"] += 1
                    log.warning("endpoint refused", extra=fields(peer=change.owner, reason=exc))
                    continue
            self.endpoint_table.put(change.owner, key_to_mac(change.key), endpoint)
        self.rejected_endpoint_counts["MAC announced by two peers"] = self.endpoint_table.mac_conflict_count
        self._reconciler.trigger()

    def schedule_reconcile(self) -> None:
        """Reselect the link modes after a change of peers or underlay addresses."""
        self._reconciler.trigger()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Program the kernel after each change of peers, links or remote endpoints, until cancelled."""
        await self._adopt_fdb_entries()
        self._verified_addresses.load_stored_addresses(self._settings.trusted_subnets)
        self._proved_interfaces.load(self._pinned_subnets)
        self._choose_link_modes()
        task_status.started()
        await self._reconciler.run()

    def set_psks(self, psks: Sequence[bytes]) -> None:
        """After a password change, pass the pre-shared keys to the user-space tunnel (sleeve) and kernel tunnels."""
        self._sleeve.set_psks(map(sleeve_psk, psks))
        if self._encrypted_tunnels is not None:
            self._encrypted_tunnels.set_psks(psks)

    async def remove_links_to_unknown_peers(self) -> None:
        """Remove all links to peers that the mesh does not know, even links made by the previous router process."""
        self._sleeve_peer_configs = {}  # `_choose_link_modes` records the known peers again
        self._choose_link_modes()
        self._adopted_fdb_entries.drop_entries_without_link(self.links)
        if self._encrypted_tunnels is not None:
            await self._encrypted_tunnels.remove_leftover_tunnels()
        await self._reconciler.reconcile_now()
        await self._sleeve.take_over()

    async def remove_links_outside_ranges(self, ranges: Sequence[IPNetwork]) -> None:
        """Remove the previous router process's links to hosts whose IPs are outside the local cluster's `ranges`."""
        self._adopted_fdb_entries.drop_entries_outside_ranges(ranges)
        await self._reconciler.reconcile_now()
        await self._sleeve.take_over()

    def _next_reconcile_time(self) -> float:
        """Return the time of the next timer-driven reconciliation of the kernel state."""
        return min(
            self._stop_idle_sleeve_at,
            self._adopted_fdb_entries.next_expiry_time(),
            self.segment_mtu.deadline(),
            self._multicast.membership_table.next_flood_expiry(),
            self._standby_relays.deadline(),
        )

    async def _watch_drift(self) -> None:
        await self._datapath.wait_for_drift()
        self._has_datapath_drifted = True

    async def _repair_drift(self) -> None:
        """Repair drift: restore the kernel state that other processes changed."""
        await self._datapath.reconcile(listing=self._has_datapath_drifted, entries=False)
        self._has_datapath_drifted = False
        if self.direct_routing is not None:
            self.direct_routing.direct_links.check()
        if self._prove_interfaces(only_if_new=False):
            self._reconciler.trigger()
        if (self._last_underlay_addresses, self._last_connected_peer_addresses, self._wan_links) != (
            self._underlay_addresses(),
            self._read_connected_addresses(),
            self._mesh.find_wan_links(),
        ):
            self._reconciler.trigger()

    @property
    def _pinned_subnets(self) -> Sequence[IPNetwork]:
        """Return the subnets whose addresses get plain VXLAN only on a proved interface."""
        return self._settings.trusted_subnets if self._settings.passwords else ()

    def _prove_interfaces(self, *, only_if_new: bool) -> bool:
        """Update the interfaces on which the trusted addresses are proved; return whether they have changed."""
        if not self._pinned_subnets:
            return False
        connections = {
            address: _parse_reflexive_address(view.features.get(OBSERVED_ADDRESS))
            for view in self._mesh.connections()
            if view.established
            and (address := parse_host_ip(view.address))
            and is_in_subnets(address, self._pinned_subnets)
        }
        witnessed = self._verified_addresses.addresses
        proofs = self._proved_interfaces.proofs
        if only_if_new and witnessed.union(connections) <= proofs.interfaces_by_address.keys():
            return False
        now = trio.current_time()
        has_changed = self._proved_interfaces.update(connections, witnessed, self._plain_vteps(), now)
        if proofs.is_polling:
            self._drift_reconciler.trigger_at(now + POLL_INTERVAL_S)
        return has_changed

    def _plain_vteps(self) -> set[IPAddress]:
        """Return the addresses to which plain VXLAN or its probes may be sent."""
        decided = (link.vtep for link in self.links if link.mode == MODE_VXLAN and link.vtep is not None)
        return {*decided, *self._vxlan_unreachable_peers.values(), *self._adopted_fdb_entries.vteps()}

    async def _adopt_fdb_entries(self) -> None:
        """Load the previous router process's forwarding entries from the kernel's FDB and from the sleeve process."""
        previous = await self._sleeve.find()
        self._sleeve_peer_configs = {PeerName(config.name): config for config in previous.peers if not config.standby}
        self._vxlan_prober.mark_broken(self._sleeve_peer_configs)
        behind: dict[PeerName, list[Endpoint]] = {name: [] for name in self._sleeve_peer_configs}
        for endpoint in self._datapath.adopted_endpoints_via_sleeve():
            name = PeerName(previous.peer_by_mac.get(mac_bytes(endpoint.mac), ""))
            if name in behind:
                behind[name].append(endpoint)
        self._adopted_fdb_entries = AdoptedFdbEntries(self._datapath.adopted(), trio.current_time(), behind)

    async def _program_datapath(self) -> None:
        started = trio.current_time()
        self._choose_link_modes()
        self._update_wan_links()
        self._prune_adopted_entries()
        open_links = {link.peer: link.vtep for link in self.links if link.mode != MODE_NONE}
        named = [Remote(peer, address) for peer, address in sorted(open_links.items())]
        remotes = self._adopted_fdb_entries.merge_with_announced_hosts(named)
        endpoints = self._add_joined_cluster_endpoints(self.endpoints())
        if self._adopted_fdb_entries:
            endpoints = (
                *endpoints,
                *self._adopted_fdb_entries.prune_and_list_endpoints(named, self._is_mac_or_ip_announced),
            )
        await self.before_forwarding()
        try:
            accepted = await self._update_vxlan_source_filter(remotes) | frozenset(
                self._vxlan_unreachable_peers.values()
            )
            await self._update_mtu()
            await self._datapath.set_receivers(
                self._multicast.receivers_by_group(
                    [remote.peer for remote in remotes if remote.vtep is not None], self._mesh.peers()
                )
            )
            standby = self._choose_standby_peers()
            proved = self._proved_interfaces.proofs.interfaces_by_address
            self._datapath.set_proved_interfaces({vtep: proved[vtep] for vtep in self._plain_vteps() & proved.keys()})
            # A peer moves its traffic to a standby session without notice, so the TAP device must be in the bridge.
            await self._datapath.set_remotes(remotes, accepted, needs_sleeve=bool(standby))
            await self._datapath.set_endpoints(endpoints)
            has_peers = self._configure_sleeve(remotes, endpoints, standby)
            await self._stop_idle_sleeve(is_needed=has_peers or any(remote.vtep is None for remote in remotes))
            self._vxlan_prober.set_paths(self._vxlan_paths_to_probe, self._datapath.mtu)
            if self.direct_routing is not None:
                self.direct_routing.choose_direct_peers(self._mesh.peers(), self.links, endpoints, self._datapath.mtu)
        except EnvironmentFailure as exc:
            self.datapath_error = str(exc)
            raise
        self.datapath_error = None
        self._last_reconcile_duration_s = trio.current_time() - started
        self._reconciler.trigger_at(self._next_reconcile_time())
        if self._datapath.device_error is not None:
            raise EnvironmentFailure(self._datapath.device_error)

    def _update_wan_links(self) -> None:
        """Find the links that cross a WAN, and make the mesh reduce its idle traffic on them."""
        wan_links = self._mesh.find_wan_links()
        if wan_links.neighbours != self._wan_links.neighbours:
            self._mesh.set_wan_neighbours(wan_links.neighbours)
        self._wan_links = wan_links

    def _on_demand_peers(self) -> frozenset[PeerName]:
        """Return the hosts of this cluster and of joined clusters to which the sleeve link may become idle."""
        if not self._sleeve.sends_nat_keepalives:
            return self._mesh.on_demand_link_peers
        return self._wan_links.on_demand_peers | self._mesh.on_demand_link_peers

    def _add_joined_cluster_endpoints(self, endpoints: Sequence[Endpoint]) -> Sequence[Endpoint]:
        """Add the endpoints of joined clusters, except those with a MAC or an IP of another host in this cluster."""
        self.joined_cluster_endpoints.set_reachable_peers(self._mesh.reachable_peers())
        joined = [
            endpoint
            for endpoint in self.joined_cluster_endpoints.endpoints()
            if not self.endpoint_table.has_mac_or_ip_conflict(endpoint)
        ]
        return (*endpoints, *joined) if joined else endpoints

    def _is_mac_or_ip_announced(self, endpoint: Endpoint) -> bool:
        """Return whether any peer announces the MAC or an address of an endpoint."""
        return self.endpoint_table.has_mac_or_ip_conflict(
            endpoint
        ) or self.joined_cluster_endpoints.has_mac_or_ip_conflict(endpoint)

    async def _update_mtu(self) -> None:
        """Set the overlay network's MTU to the largest value that every reachable host supports."""
        claims = {
            peer.name: read_claim(peer.features.get(CARRIES))
            for peer in self._mesh.peers()
            if peer.reachable and not peer.is_self
        }
        mtu = self.segment_mtu.update(
            {peer: claim for peer, claim in claims.items() if claim is not None}, trio.current_time()
        )
        if mtu != self._datapath.mtu:
            log.info(
                "MTU of the overlay network changed",
                extra=fields(mtu=mtu, before=self._datapath.mtu, weakest=self.segment_mtu.weakest),
            )
            await self._datapath.set_mtu(mtu)
            if self._encrypted_tunnels is not None:
                self._encrypted_tunnels.set_segment_mtu(mtu)

    async def _update_vxlan_source_filter(self, remotes: Sequence[Remote]) -> frozenset[IPAddress]:
        """Update the nftables filter for tunnel traffic; return the source IPs accepted for encrypted VXLAN."""
        if self._encrypted_tunnels is None:
            return frozenset()
        tunnels = {
            link.vtep for link in self.links if link.mode != MODE_VXLAN
        } | self._encrypted_tunnels.adopted_vteps()
        plain = [remote.vtep for remote in remotes if remote.vtep is not None and remote.vtep not in tunnels]
        await self._encrypted_tunnels.reconcile([*plain, *self._vxlan_unreachable_peers.values()])
        return self._encrypted_tunnels.accepted_vxlan_sources()

    def _choose_standby_peers(self) -> frozenset[PeerName]:
        """Return the peers that need a sleeve session without traffic: for relaying, or for a pending fallback.

        A relay that carries traffic keeps its session while any of the three routers restarts.
        """
        falling_back = {link.peer for link in self.links if LinkCondition.KERNEL_PATH_KEPT in link.reason_codes}
        active_relays = {PeerName(status.helper) for status in self._sleeve.statuses.values() if status.helper}
        return (self._request_standby_relays() | falling_back | active_relays).intersection(self._sleeve_peer_configs)

    def _configure_sleeve(
        self, remotes: Sequence[Remote], endpoints: Sequence[Endpoint], standby: frozenset[PeerName]
    ) -> bool:
        """Send the sleeve process its peers and the MACs reachable through each peer; return whether it has peers."""
        peers = {remote.peer for remote in remotes if remote.vtep is None and remote.peer in self._sleeve_peer_configs}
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
            for peer, config in sorted(self._sleeve_peer_configs.items())  # a peer may have left during the pass
            if peer in peers or peer in standby
        ]
        self._sleeve.configure(desired, macs)
        return bool(desired)

    async def _stop_idle_sleeve(self, *, is_needed: bool) -> None:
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

    def _request_standby_relays(self) -> frozenset[PeerName]:
        """Ask the chosen relay hosts to keep a sleeve session open, in case this host needs a relay.

        Return those relay hosts, and the peers that have asked the same of this host.
        """
        now = trio.current_time()
        by_sleeve = {
            link.peer for link in self.links if link.mode == MODE_SLEEVE and self._mesh.is_reachable(link.peer)
        }
        lost = peers_needing_relay(by_sleeve, self._sleeve.statuses)
        able = {
            peer
            for peer in self._sleeve_capable_peers
            if self._mesh.is_reachable(peer) and peer not in lost and peer not in self._vxlan_unreachable_peers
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

    def accept_relay_request(self, client: PeerName) -> None:
        """Accept a peer's request to keep a sleeve session open, so that this host can relay the peer's traffic."""
        self._standby_relays.record_session_request(client, trio.current_time())
        self._reconciler.trigger()

    def _prune_adopted_entries(self) -> None:
        """Drop the previous router process's FDB entries that are stale or would leak unencrypted traffic."""
        self._adopted_fdb_entries.expire_entries(self.links, trio.current_time())
        if not self._adopted_fdb_entries:
            self._verified_addresses.drop_pre_restart_addresses()
        if self._encrypted_tunnels is None:
            self._adopted_fdb_entries.drop_entries_to(
                vtep for vtep in self._adopted_fdb_entries.vteps() if is_in_subnets(vtep, (INNER_NETWORK,))
            )
        for link in self.links:
            self._adopted_fdb_entries.drop_entries_to({link.underlay_address, inner_address(link.peer)} - {link.vtep})
        self._adopted_fdb_entries.drop_entries_to(link.peer for link in self.links if link.mode != MODE_SLEEVE)
        if self._settings.passwords:
            trusted = self._settings.trusted_subnets
            sealed = frozenset() if self._encrypted_tunnels is None else self._encrypted_tunnels.adopted_vteps()
            self._adopted_fdb_entries.drop_entries_to(
                vtep
                for vtep in self._adopted_fdb_entries.vteps()
                if vtep not in sealed and not is_in_subnets(vtep, trusted)
            )

    def _choose_link_modes(self) -> None:
        self._last_underlay_addresses = self._underlay_addresses()
        self._last_connected_peer_addresses = self._read_connected_addresses()
        self._advertise_addresses()
        if self._settings.trusted_subnets:
            self._verified_addresses.update(self._mesh.peers_of_both_meshes(), self._settings.trusted_subnets)
        self._prove_interfaces(only_if_new=True)
        pinned = self._proved_interfaces.proofs.interfaces_by_address if self._pinned_subnets else None
        peers = self._collect_peer_underlays()
        links = self._upgrade_to_tunnels(
            peers,
            [
                choose_link_mode(
                    peer,
                    encrypts=bool(self._settings.passwords),
                    own_addresses=self._last_underlay_addresses,
                    trusted_subnets=self._settings.trusted_subnets,
                    capabilities=self._capabilities,
                    pinned_addresses=pinned,
                )
                for peer in peers
            ],
        )
        links = self._keep_kernel_paths(self._fall_back_from_broken_vxlan(peers, links))
        self._record_mode_changes(links)
        if links != self.links:
            before = {link.peer: link for link in self.links}
            for link in links:
                if before.get(link.peer) != link:
                    log.info(
                        "link mode changed",
                        extra=fields(
                            peer=link.peer,
                            nickname=link.nickname,
                            mode=link.mode,
                            address=link.underlay_address,
                            reason=link.reason,
                        ),
                    )
            self.links = links
            self._on_links_updated()

    def _record_mode_changes(self, links: Sequence[LinkDecision]) -> None:
        """Record the time at which each reachable peer's link entered its current mode."""
        reachable = self._mesh.reachable_peers()
        now = trio.current_time()
        modes = {link.peer: link.mode for link in links if link.peer in reachable}
        kept = {peer: start for peer, start in self._mode_and_start_by_peer.items() if modes.get(peer) == start[0]}
        self._mode_and_start_by_peer = {peer: kept.get(peer, (mode, now)) for peer, mode in modes.items()}

    def _underlay_addresses(self) -> tuple[IPAddress, ...]:
        """Return this host's underlay addresses, from `--advertise-address` or else from auto-detection."""
        if self._settings.advertise_address:
            return self._settings.advertise_address
        reported = (
            _parse_reflexive_address(view.features.get(OBSERVED_ADDRESS))
            for view in self._mesh.connections()
            if view.established
        )
        seen = self._reflexive_addresses.union(address for address in reported if address is not None)
        addresses = self._datapath.underlay_addresses(seen)
        self._reflexive_addresses = seen & frozenset(addresses)
        return addresses

    def _read_connected_addresses(self) -> dict[PeerName, str]:
        """Return the addresses of the connected peers. The caller polls this method to detect new connections."""
        return {view.peer: view.address for view in self._mesh.connections() if view.established}

    def _advertise_addresses(self) -> None:
        """Publish the underlay addresses of this host if they have changed."""
        addresses = tuple(map(str, self._last_underlay_addresses[:MAX_ADDRESSES]))
        if addresses != self._mesh.local_underlay_addresses():
            log.info("underlay addresses", extra=fields(addresses=",".join(addresses)))
            self._mesh.advertise_underlay_addresses(addresses)

    def _fall_back_from_broken_vxlan(
        self, peers: Sequence[PeerUnderlay], links: Sequence[LinkDecision]
    ) -> list[LinkDecision]:
        """Select a fallback mode for links whose plain VXLAN probes fail, and record which paths to probe."""
        self._sleeve_capable_peers = {
            peer.name for peer in peers if peer.supports_sleeve and self._capabilities.supports_sleeve
        }
        provers = {peer.name for peer in peers if peer.answers_vxlan_probes}
        rtts = {view.peer: view.rtt_s for view in self._mesh.connections() if view.established}
        # Expect answers no faster than this: a peer answers only after it has programmed its kernel for this host.
        slow_s = max(
            self._last_reconcile_duration_s, min((rtt_s for rtt_s in rtts.values() if rtt_s is not None), default=0.0)
        )
        to_prove = {
            link.peer: VxlanWay(
                link.underlay_address,
                self._mesh.is_reachable(link.peer),
                link.peer in rtts,
                max(slow_s, rtts.get(link.peer) or 0.0),
            )
            for link in links
            if link.mode == MODE_VXLAN
            and link.underlay_address is not None
            and link.peer in self._sleeve_capable_peers & provers
        }
        self._vxlan_paths_to_probe = to_prove
        broken = self._vxlan_prober.broken()
        self._vxlan_unreachable_peers = {peer: way.address for peer, way in to_prove.items() if peer in broken}
        translated = {peer.name for peer in peers if has_nat_on_path(peer, self._last_underlay_addresses)}
        return [
            degrade_to_sleeve(link, BEHIND_NAT if link.peer in translated else broken[link.peer])
            if link.peer in self._vxlan_unreachable_peers
            else link
            for link in links
        ]

    def _keep_kernel_paths(self, links: Sequence[LinkDecision]) -> list[LinkDecision]:
        """Keep each link that falls back to the sleeve on its kernel path until the sleeve has a session."""
        previous_vteps = {link.peer: link.vtep for link in self.links}
        tunnels = {} if self._encrypted_tunnels is None else self._encrypted_tunnels.links()
        permitted_vteps = {peer: tunnel.installed_vteps for peer, tunnel in tunnels.items()}
        permitted_vteps |= {peer: (address,) for peer, address in self._vxlan_unreachable_peers.items()}
        sessions = {peer for peer, status in self._sleeve.statuses.items() if status.established}
        return [
            keep_kernel_path(
                link,
                previous_vteps.get(link.peer),
                permitted_vteps.get(link.peer, ()),
                has_sleeve_session=link.peer in sessions,
            )
            for link in links
        ]

    def _upgrade_to_tunnels(self, peers: Sequence[PeerUnderlay], links: Sequence[LinkDecision]) -> list[LinkDecision]:
        """Request encrypted kernel tunnels for eligible peers, and switch each link to its tunnel once that is up."""
        if self._encrypted_tunnels is None:
            return list(links)
        desired = [
            (peer, link)
            for peer, link in zip(peers, links, strict=True)
            if wants_encrypted_tunnel(
                peer, link, encrypts=bool(self._settings.passwords), capabilities=self._capabilities
            )
        ]
        remote_peers = (self._tunnel_peer_config(peer, link) for peer, link in desired)
        self._encrypted_tunnels.set_peers([counterpart for counterpart in remote_peers if counterpart is not None])
        tunnels = self._encrypted_tunnels.links()
        return [upgrade_to_tunnel(link, tunnels[link.peer]) if link.peer in tunnels else link for link in links]

    def _tunnel_peer_config(self, peer: PeerUnderlay, link: LinkDecision) -> "TunnelPeer | None":
        """Return a peer's parameters for an encrypted tunnel; None if its public key or the route to it is unknown."""
        from weave.net import TunnelPeer

        identity = self._mesh.identity_of(peer.name)
        way = (
            None
            if link.underlay_address is None or self._encrypted_tunnels is None
            else self._encrypted_tunnels.address_pair(link.underlay_address)
        )
        if identity is None or way is None:
            return None
        return TunnelPeer(
            peer.name,
            static_key_of(identity),
            self._tunnel_support.get(peer.name, TunnelSupport()),
            way,
            has_nat_on_path(peer, self._last_underlay_addresses),
            self._mesh.is_reachable(peer.name),
        )

    def _record_tunnel_support(self, peer: PeerView) -> None:
        """Record which kinds of encrypted tunnel a peer advertises support for."""
        try:
            self._tunnel_support[peer.name] = read_features(peer.features)
        except RemoteError as exc:
            self._tunnel_support[peer.name] = TunnelSupport()
            log.warning("cannot parse the feature list of a peer", extra=fields(peer=peer.name, reason=exc))

    def _collect_peer_underlays(self) -> list[PeerUnderlay]:
        connections = {view.peer: view for view in self._mesh.connections() if view.established}
        result = []
        for peer in self._mesh.peers():
            if peer.is_self:
                continue
            connection = connections.get(peer.name)
            reported = {} if connection is None else connection.features
            trusts = reported.get(TRUSTS_LOCAL)
            host = None if connection is None else parse_host_ip(connection.address)
            advertised = _parse_skipping_invalid(peer.addresses, ip_address)
            self._update_sleeve_peer_config(peer, connection, advertised)
            self._record_tunnel_support(peer)
            result.append(
                PeerUnderlay(
                    name=peer.name,
                    nickname=peer.nickname,
                    control_connection_address=host,
                    advertised_addresses=advertised,
                    has_password=bool(peer.features.get(ENCRYPTED)),
                    supports_sleeve=bool(peer.features.get(CAN_SLEEVE)),
                    allows_vxlan=peer.features.get(CAN_VXLAN) is not False,
                    answers_vxlan_probes=peer.features.get(PROVES) is True,
                    trusts_local_host=trusts if isinstance(trusts, bool) else None,
                    trusted_subnets=_parse_skipping_invalid(peer.trusted_subnets, ip_network),
                    verified_address=self._verified_addresses.verified_address_by_peer.get(peer.name),
                    local_reflexive_address=_parse_reflexive_address(reported.get(OBSERVED_ADDRESS)),
                )
            )
        return result

    def _update_sleeve_peer_config(
        self, peer: PeerView, connection: ConnectionView | None, advertised: Sequence[IPAddress]
    ) -> None:
        """Record a peer's key and addresses for the sleeve process, once the key is known."""
        identity = self._mesh.identity_of(peer.name)
        if identity is None:
            return
        addresses = sleeve_candidate_addresses(connection, advertised, peer.control_port)
        self._sleeve_peer_configs[peer.name] = PeerConfig(peer.name, Key(static_key_of(identity)), addresses)


def _parse_skipping_invalid(texts: Sequence[str], parse: Callable[[str], T]) -> tuple[T, ...]:
    """Parse the addresses or subnets that a peer advertises, and skip invalid values."""
    parsed = []
    for text in texts:
        with suppress(ValueError):
            parsed.append(parse(text))
    return tuple(parsed)


def _parse_reflexive_address(value: object) -> IPAddress | None:
    """Parse this host's address as observed by a peer; None if it is missing or invalid."""
    return ip_address(value) if isinstance(value, bytes) and len(value) in (4, 16) else None
