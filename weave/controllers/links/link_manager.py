"""Program the kernel with the remote endpoints from gossip, and with the links that `link_modes` chooses.

A gossip change triggers the reconciler. The reconciler passes the complete desired state to the datapath, which applies
the difference. Changes that arrive during a pass are applied together in the next pass. If only endpoints have changed,
the pass keeps the links and programs only forwarding entries. Forwarding entries of the previous router process stay
until the peers have announced their endpoints, so that a restart does not interrupt connections.
"""

import logging
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

import trio

from weave.api.report import MODE_NONE, MODE_SLEEVE, MODE_VXLAN
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.gossip.endpoint_table import EndpointTable
from weave.controllers.containers.gossip.endpoints import CHANNEL, decode_endpoint, key_to_mac
from weave.controllers.links.adopted_entries import AdoptedFdbEntries
from weave.controllers.links.interface_proof import POLL_INTERVAL_S
from weave.controllers.links.link_modes import CARRIES, LinkModeSelector, parse_reflexive_address
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.links.multicast import MulticastController
from weave.controllers.links.proof_store import ProvedInterfaceStore, VerifiedAddressStore
from weave.controllers.links.relays import KIND as STANDBY_KIND
from weave.controllers.links.sleeve_sessions import SleeveSessions
from weave.controllers.links.underlay import LinkDecision, LocalLinkCapabilities, is_in_subnets
from weave.errors import EnvironmentFailure, RemoteError
from weave.hooks import AsyncHook
from weave.logs import fields
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import OBSERVED_ADDRESS
from weave.model.addresses import IPAddress, IPNetwork, mac_bytes, parse_host_ip
from weave.model.names import PeerName
from weave.net.crypt.keys import INNER_NETWORK, inner_address
from weave.net.datapath import Datapath
from weave.net.model import Endpoint, Remote
from weave.net.mtu import SegmentMtu, read_claim
from weave.net.sleeve.control.client import SleeveClient
from weave.net.sleeve.protocol.keys import sleeve_psk
from weave.net.vxlan_probe.prober import VxlanProber
from weave.system.reconciler import Reconciler

if TYPE_CHECKING:
    from weave.controllers.links.direct import DirectRoutingController
    from weave.net.crypt.service import SecureLinks

log = logging.getLogger("weave.links")

DEBOUNCE_S = 0.02
"""All changes of one burst of gossip are applied in one pass."""
MAX_BACKOFF_S = 2.0
"""Containers on other hosts are unreachable while a pass fails, so retries stay frequent."""
DRIFT_RESYNC_S = 30.0
"""The kernel notifies the router of most drift at once. The resync finds the rest, such as a changed sysctl."""


class _ProgrammedLinks(NamedTuple):
    """The result of a successful pass that chose the links."""

    remotes: Sequence[Remote]
    standby_peers: frozenset[PeerName]
    expires_at: float
    """The time at which a timer needs the links to be chosen again."""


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
        secure: SecureLinks | None = None,
        direct: DirectRoutingController | None = None,
        *,
        on_links_updated: Callable[[], None],
    ) -> None:
        self.rejected_endpoint_counts: Counter[str] = Counter()
        self.before_forwarding = AsyncHook[[]]()
        """Awaited in each pass, after the links and endpoints are chosen, and before they are programmed."""
        self.datapath_error: str | None = None
        """Why the kernel could not be programmed for any peer. Errors of single devices are not included."""
        self._on_links_updated = on_links_updated
        self._settings = settings
        self._mesh = mesh
        self._datapath = datapath
        self._sleeve = sleeve
        self._encrypted_tunnels = secure
        self._multicast = multicast
        self._vxlan_prober = prober
        self.direct_routing = direct
        """Chooses the hosts that get packets without VXLAN; None if direct links are off."""
        self._last_reconcile_duration_s = 0.0
        """Duration of the last pass that programmed the kernel."""
        self.segment_mtu = SegmentMtu(datapath.carries, present=datapath.mtu, floor=datapath.least_mtu)
        self.endpoint_table = EndpointTable()
        self.joined_cluster_endpoints = EndpointTable()
        """The endpoints of joined clusters. They are only programmed into the kernel, and `endpoints` omits them."""
        self._reconciler = Reconciler(
            "links",
            self._reconcile,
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
        self._programmed_links: _ProgrammedLinks | None = None
        self._are_links_outdated = True
        self._has_datapath_drifted = False
        self._adopted_fdb_entries = AdoptedFdbEntries({}, now=0.0)
        self._verified_addresses = VerifiedAddressStore(settings.socket)
        self._proved_interfaces = ProvedInterfaceStore(settings.socket, datapath.find_underlay_route)
        self._modes = LinkModeSelector(
            settings, mesh, datapath, sleeve, capabilities, prober, secure, self._verified_addresses
        )
        self._sleeve_sessions = SleeveSessions(mesh, datapath, sleeve, self._modes)

    @property
    def links(self) -> Sequence[LinkDecision]:
        """Return the link to each peer."""
        return self._modes.links

    def links_with_direct_routing_state(self) -> Sequence[LinkDecision]:
        """Return the links to peers, for the status report."""
        migrating = self._modes.migration.migrating_peers
        links = [replace(link, mode=MODE_VXLAN) if link.peer in migrating else link for link in self.links]
        return links if self.direct_routing is None else self.direct_routing.annotate_direct_routing(links)

    def peers_with_recent_mode_change(self) -> frozenset[PeerName]:
        """Return the peers whose link has just entered its current mode."""
        return self._modes.peers_with_recent_mode_change()

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="links",
            tasks=(self.run, self._drift_reconciler.run),
            gossip_handlers={CHANNEL: self.apply_endpoint_gossip},
            on_peers_changed=lambda _: self.schedule_reconcile(),
            message_handlers={STANDBY_KIND: lambda peer, _: self.accept_relay_request(peer)},
            rejected_message_counts=self._count_rejections,
        )

    def _count_rejections(self) -> Counter[str]:
        tunnels = self._encrypted_tunnels
        return +Counter(
            {
                "bad VXLAN probe": self._vxlan_prober.invalid_frame_count,
                "bad key exchange message or tunnel probe": 0 if tunnels is None else tunnels.rejected_message_count,
                "bad multicast membership": self._multicast.invalid_entry_count,
            }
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
        self._are_links_outdated = True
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
        self._modes.replace_sleeve_peers(())
        self._choose_link_modes()
        self._adopted_fdb_entries.drop_entries_without_link(self.links)
        if self._encrypted_tunnels is not None:
            await self._encrypted_tunnels.remove_leftover_tunnels()
        self.schedule_reconcile()
        await self._reconciler.reconcile_now()
        await self._sleeve.take_over()

    async def remove_links_outside_ranges(self, ranges: Sequence[IPNetwork]) -> None:
        """Remove the previous router process's links to hosts whose IPs are outside the local cluster's `ranges`."""
        self._adopted_fdb_entries.drop_entries_outside_ranges(ranges)
        self.schedule_reconcile()
        await self._reconciler.reconcile_now()
        await self._sleeve.take_over()

    def is_missing_hosts(self) -> bool:
        """Return whether a host with containers has not reconnected since this router's restart."""
        reachable = self._mesh.reachable_peers()
        return self._adopted_fdb_entries.has_other_hosts(link for link in self.links if link.peer in reachable)

    def _next_reconcile_time(self) -> float:
        """Return the time of the next timer-driven reconciliation of the kernel state."""
        return min(
            self._adopted_fdb_entries.next_expiry_time(),
            self.segment_mtu.deadline(),
            self._multicast.membership_table.next_flood_expiry(),
            self._sleeve_sessions.deadline(),
            self._modes.migration.deadline(),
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
            self.schedule_reconcile()
        if self._modes.have_addresses_changed() or self._sleeve_sessions.have_wan_links_changed():
            self.schedule_reconcile()

    @property
    def _pinned_subnets(self) -> Sequence[IPNetwork]:
        """Return the subnets whose addresses get plain VXLAN only on a proved interface."""
        return self._settings.trusted_subnets if self._settings.encrypts else ()

    def _prove_interfaces(self, *, only_if_new: bool) -> bool:
        """Update the interfaces on which the trusted addresses are proved; return whether they have changed."""
        if not self._pinned_subnets:
            return False
        connections = {
            address: parse_reflexive_address(view.features.get(OBSERVED_ADDRESS))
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
        return {
            *decided,
            *self._modes.vxlan_unreachable_peers.values(),
            *self._modes.migration.sources,
            *self._adopted_fdb_entries.vteps(),
        }

    def _extra_plain_vxlan_sources(self) -> set[IPAddress]:
        """Return the source IPs from which plain VXLAN is accepted although no FDB entry may point to them."""
        return {
            *self._modes.vxlan_unreachable_peers.values(),
            *self._modes.alternate_vxlan_sources,
            *self._modes.migration.sources,
            *self._adopted_fdb_entries.alternate_vxlan_sources(),
        }

    async def _adopt_fdb_entries(self) -> None:
        """Load the previous router process's forwarding entries from the kernel's FDB and from the sleeve process."""
        previous = await self._sleeve.find()
        self._modes.replace_sleeve_peers(
            [config for config in previous.peers if not config.standby and self._mesh.is_member(PeerName(config.name))]
        )
        self._vxlan_prober.mark_broken(self._modes.sleeve_peer_configs)
        behind: dict[PeerName, list[Endpoint]] = {name: [] for name in self._modes.sleeve_peer_configs}
        for endpoint in self._datapath.adopted_endpoints_via_sleeve():
            name = PeerName(previous.peer_by_mac.get(mac_bytes(endpoint.mac), ""))
            if name in behind:
                behind[name].append(endpoint)
        has_plain_links = not self._settings.encrypts or self._modes.migration.sources
        sources = self._datapath.adopted_vxlan_sources() if has_plain_links else frozenset()
        if self._mesh.members is not None:
            sources &= self._mesh.members.addresses
        self._adopted_fdb_entries = AdoptedFdbEntries(self._datapath.adopted(), trio.current_time(), behind, sources)

    async def _reconcile(self) -> None:
        programmed = self._programmed_links
        self._programmed_links = None  # unknown, should this pass fail or be cancelled
        is_outdated = self._are_links_outdated or bool(self._adopted_fdb_entries)  # endpoints replace adopted entries
        self._are_links_outdated = False
        if programmed is None or is_outdated or trio.current_time() >= programmed.expires_at:
            programmed = await self._program_links_and_endpoints()
        else:
            endpoints = self._add_joined_cluster_endpoints(self.endpoints())
            await self.before_forwarding()
            await self._program_endpoints(programmed.remotes, endpoints, programmed.standby_peers)
        self._reconciler.trigger_at(programmed.expires_at)
        if self._datapath.device_error is not None:
            raise EnvironmentFailure(self._datapath.device_error)
        self._programmed_links = programmed

    async def _program_links_and_endpoints(self) -> _ProgrammedLinks:
        started = trio.current_time()
        self._choose_link_modes()
        self._sleeve_sessions.update_wan_links()
        self._prune_adopted_entries()
        open_links = {link.peer: link.vtep for link in self.links if link.mode != MODE_NONE or link.vtep}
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
            accepted = await self._update_vxlan_source_filter(remotes) | self._extra_plain_vxlan_sources()
            await self._update_mtu()
            await self._datapath.set_receivers(
                self._multicast.receivers_by_group(
                    [remote.peer for remote in remotes if remote.vtep is not None], self._mesh.peers()
                )
            )
            standby = self._sleeve_sessions.choose_standby_peers()
            proved = self._proved_interfaces.proofs.interfaces_by_address
            self._datapath.set_proved_interfaces({vtep: proved[vtep] for vtep in self._plain_vteps() & proved.keys()})
            # A peer moves its traffic to a standby session without notice, so the TAP device must be in the bridge.
            await self._datapath.set_remotes(remotes, accepted, needs_sleeve=bool(standby))
            has_peers = await self._program_endpoints(remotes, endpoints, standby)
            await self._sleeve_sessions.stop_if_idle(
                is_needed=has_peers or any(remote.vtep is None for remote in remotes)
            )
            self._vxlan_prober.set_paths(self._modes.vxlan_paths_to_probe, self._datapath.mtu)
        except EnvironmentFailure as exc:
            self.datapath_error = str(exc)
            raise
        self.datapath_error = None
        self._last_reconcile_duration_s = trio.current_time() - started
        return _ProgrammedLinks(remotes, standby, self._next_reconcile_time())

    async def _program_endpoints(
        self, remotes: Sequence[Remote], endpoints: Sequence[Endpoint], standby: frozenset[PeerName]
    ) -> bool:
        """Program the forwarding entries of the kernel and the sleeve process; return whether the sleeve has peers."""
        await self._datapath.set_endpoints(endpoints)
        if self.direct_routing is not None:
            self.direct_routing.choose_direct_peers(self._mesh.peers(), self.links, endpoints, self._datapath.mtu)
        return self._sleeve_sessions.configure(remotes, endpoints, standby)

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
        await self._encrypted_tunnels.reconcile(
            [*plain, *self._modes.vxlan_unreachable_peers.values(), *self._modes.migration.destinations]
        )
        return self._encrypted_tunnels.accepted_vxlan_sources()

    def accept_relay_request(self, client: PeerName) -> None:
        """Accept a peer's request to keep a sleeve session open, so that this host can relay the peer's traffic."""
        self._sleeve_sessions.record_relay_request(client)
        self.schedule_reconcile()

    def _prune_adopted_entries(self) -> None:
        """Drop the previous router process's FDB entries that are stale or would leak unencrypted traffic."""
        self._adopted_fdb_entries.expire_entries(self.links, trio.current_time())
        if not self._adopted_fdb_entries:
            self._verified_addresses.drop_pre_restart_addresses()
        if self._encrypted_tunnels is None:
            self._adopted_fdb_entries.drop_entries_to(
                vtep for vtep in self._adopted_fdb_entries.vteps() if is_in_subnets(vtep, (INNER_NETWORK,))
            )
        members = self._mesh.members
        if members is not None and self._adopted_fdb_entries:
            member_vteps = members.addresses.union(map(inner_address, members.peers))
            self._adopted_fdb_entries.drop_entries_to(set(self._adopted_fdb_entries.vteps()) - member_vteps)
        for link in self.links:
            self._adopted_fdb_entries.drop_entries_to({link.underlay_address, inner_address(link.peer)} - {link.vtep})
        self._adopted_fdb_entries.drop_entries_to(link.peer for link in self.links if link.mode != MODE_SLEEVE)
        self._modes.migration.retain_adopted(self._adopted_fdb_entries.vteps())
        if self._settings.encrypts:
            trusted = self._settings.trusted_subnets
            sealed = frozenset() if self._encrypted_tunnels is None else self._encrypted_tunnels.adopted_vteps()
            permitted = sealed | self._modes.migration.destinations
            self._adopted_fdb_entries.drop_entries_to(
                vtep
                for vtep in self._adopted_fdb_entries.vteps()
                if vtep not in permitted and not is_in_subnets(vtep, trusted)
            )

    def _choose_link_modes(self) -> None:
        self._modes.refresh_addresses()
        if self._settings.trusted_subnets:
            self._verified_addresses.update(self._mesh.peers_of_both_meshes(), self._settings.trusted_subnets)
        self._prove_interfaces(only_if_new=True)
        pinned = self._proved_interfaces.proofs.interfaces_by_address if self._pinned_subnets else None
        if self._modes.choose(pinned, self._last_reconcile_duration_s):
            self._on_links_updated()
