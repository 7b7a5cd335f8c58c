"""The VIP controller: each requested VIP has one owner at a time, and fails over to a standby.

    services, egress, Kubernetes  --request-->  VipController  <--claims-->  gossip channel `outside`
                                                     |
                                    ARP and NDP replies for the VIP, and a route to the bridge

`eligibility` and `election` decide, `interfaces` changes the kernel, and `failover` detects that an owner has failed.
`conflicts` handles other machines that answer for a VIP.
An owner that releases a VIP first sends its connections to the next owner (`handover`).
A protected address, such as a host's own IP, never becomes a VIP: it gets no owner and no nftables rule.
The election runs only after a change. While nothing changes, the owner renews its lease and the standby probes.
"""

import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from ipaddress import IPv4Address
from math import ceil, inf

import trio

from weave.addresses import IPAddress
from weave.api import codes
from weave.api.errors import Conflict
from weave.api.samples import Metric, Sample, SampleKind
from weave.api.vip import VipReport, invalid_vip_error, unowned_vip_warnings
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.exposure import HostExposure
from weave.controllers.synced import SYNC_TIMEOUT_S, InitialGossipSync
from weave.errors import LocalError, WeaveError
from weave.features.vip import election
from weave.features.vip.claims import VipClaimTable
from weave.features.vip.conflicts import AddressConflictResolver
from weave.features.vip.election import (
    ElectionAction,
    VipClaim,
    VipRequest,
    highest_term_claimant,
    owner_of,
    rank_candidates,
)
from weave.features.vip.eligibility import (
    HostEligibilityState,
    LanSnapshot,
    forwarding_ineligibility_reason,
    missing_default_route_reason,
)
from weave.features.vip.failover import MonitoredVipGroup, VipOwnerFailureDetector
from weave.features.vip.gossip import CHANNEL, MAX_MACS, HostGossipEntry
from weave.features.vip.handover import ConnectionHandover, Receivers
from weave.features.vip.interfaces import PROBE_TIMEOUT_S, RENEWAL_S, VipLanManager
from weave.features.vip.nic_health import NicHealthMonitor
from weave.features.vip.reasons import (
    BY_BGP,
    DRAINED,
    EXCLUDED,
    NO_INTERFACE,
    PARTITIONED,
    IneligibilityCode,
    IneligibilityReason,
)
from weave.features.vip.report import explain_ownerless_vip, vip_report
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.names import PeerName
from weave.net.host.sysctl import is_forwarding
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.vip")

FIRST_OWNER_TIMEOUT_S = 2.0
"""How long a command waits for the first owner of a VIP. The election takes 0.6 s."""
FAILED_PEER_TTL_S = 15.0
"""How long a failed owner is remembered after a failover: longer than the mesh's failure detection takes."""
ADOPTION_S = SYNC_TIMEOUT_S + 5.0
"""How long a restarted router keeps a VIP of its previous process that no feature has requested yet."""
ANNOUNCEMENT_S = 0.1
"""The time that the LAN needs to act on the new owner's gratuitous ARP."""
GOSSIP_FLUSH_S = 0.06
"""The time to wait for published claims to be gossiped. The mesh sends them within 0.05 s."""


class VipController:
    """Runs the election for all requested VIPs, and configures the VIPs that this host owns."""

    def __init__(
        self, settings: Settings, mesh: MeshService, me: PeerName, exposure: HostExposure, synced: InitialGossipSync
    ) -> None:
        self._settings = settings
        self._mesh = mesh
        self._local_peer = me
        self._host_exposure = exposure
        self._initial_sync = synced
        self.handover = ConnectionHandover(mesh, me, settings.container_ranges)
        self._interfaces = VipLanManager(settings.bridge, self._handle_dad_probe)
        self.on_lan_changed = self._interfaces.on_lan_changed
        self.protected_addresses: Mapping[IPAddress, str] = {}
        """The addresses that must not work as VIPs because hosts depend on them, each with the machine that uses it."""
        self.on_protected_addresses_changed = Hook[[Collection[IPAddress]]]()
        self._claims = VipClaimTable(mesh, me, self._notify_subscribers)
        self._failure_detector = detector = VipOwnerFailureDetector(
            mesh, me, self._interfaces, self._claims, self._is_vip_claimed_or_answered, self._take_over_vips
        )
        self._requests_by_feature: dict[str, Mapping[IPAddress, VipRequest]] = {}
        self._merged_requests: dict[IPAddress, VipRequest] = {}
        """The combined request of all features for each VIP, sorted by VIP."""
        self._nft_reconcilers_by_feature: dict[str, Reconciler] = {}
        self._host_state: HostEligibilityState | None = None
        """The conditions at the last election."""
        self._last_owners: dict[IPAddress, PeerName] = {}
        self._vips_in_handover: set[IPAddress] = set()
        """The VIPs whose connections this host is handing over."""
        self._shutdown_finished = trio.Event()
        self._vips_being_acquired: set[IPAddress] = set()
        self._adopted_vip_deadlines: dict[IPAddress, float] = {}
        """The VIPs of the previous router process that have not been in an election yet, each with a deadline."""
        self._vips_with_stale_claims: set[IPAddress] = set()
        """The owned VIPs that a superseded owner also claimed at the last election."""
        self._failed_owner_expires_at: dict[PeerName, float] = {}
        """The failed owners whose VIPs this host took over, each with an expiry time."""
        self._subscribers: list[Callable[[], None]] = []
        self.vips_kept_at_shutdown: frozenset[IPAddress] = frozenset()
        """The VIPs that stay on this host after the shutdown."""
        self._bgp_vips_kept_at_shutdown: frozenset[IPAddress] = frozenset()
        """The VIPs whose BGP routes stay after the shutdown. Their claims stay too."""
        self._is_stopping = self._is_drained = False
        self._election_reconciler = Reconciler(
            "vip-election",
            self._run_election,
            impact="this host cannot acquire or release VIPs",
            max_backoff_s=RENEWAL_S,
        )
        self._renewal_reconciler = Reconciler(
            "vip-renewal", self._renew_vip_lease, impact="the VIPs of this host may expire", max_backoff_s=RENEWAL_S
        )
        self._conflicts = AddressConflictResolver(me, self._interfaces, self._claims, self._election_reconciler)
        self._nic_health = NicHealthMonitor(
            self._interfaces,
            self._claims,
            detector.other_reachable_peers,
            detector.request_probe,
            self._election_reconciler.trigger,
        )
        detector.on_probe_requested.subscribe(self._nic_health.suspect)
        exposure.on_bridge_addresses_published.subscribe(lambda _addresses: self._election_reconciler.trigger())

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        rpc = self._failure_detector.rpc
        return Component(
            name="VIPs",
            tasks=(self.run, rpc.run),
            on_graceful_shutdown=self.shut_down,
            gossip_handlers={CHANNEL: self._receive_claims},
            message_handlers={CHANNEL: rpc.receive_message},
            on_peers_changed=lambda _reachable: self._election_reconciler.trigger(),
            warnings=codes.VIP_FAULT.make_warnings_callback(self._warnings),
            metrics=self._metrics,
            explain_unreachable=lambda client, address: (
                () if client else explain_ownerless_vip(self.vip_reports(), address)
            ),
            rejected_message_counts=lambda: (
                rpc.dropped_message_counts + Counter({"malformed outside address": self._claims.invalid_entry_count})
            ),
        )

    # --- for the features that use VIPs --------------------------------------------------------------------------

    def request_vips(self, source: str, requests: Mapping[IPAddress, VipRequest]) -> None:
        """Replace the VIPs that one feature requests. Every host must make the same requests."""
        if requests != self._requests_by_feature.get(source, {}):
            self._requests_by_feature[source] = dict(requests)
            vips = sorted(
                {vip for requested in self._requests_by_feature.values() for vip in requested},
                key=lambda ip: (ip.version, ip),
            )
            self._merged_requests = {vip: election.merge_requests([*self._requests_for(vip)]) for vip in vips}
            self._election_reconciler.trigger()

    def set_protected_addresses(self, users: Mapping[IPAddress, str]) -> None:
        """Replace the protected addresses. Addresses in the container ranges are ignored, because IPAM assigns them."""
        ranges = self._settings.container_ranges
        protected = {ip: user for ip, user in users.items() if not any(ip in network for network in ranges)}
        if protected != self.protected_addresses:
            self.protected_addresses = protected
            self._election_reconciler.trigger()
            self.on_protected_addresses_changed(protected)

    def require_nft_tables_for_vips(self, source: str, tables: Reconciler) -> None:
        """Make this host ineligible for the VIPs of the feature `source` while the reconciler `tables` is failing."""
        self._nft_reconcilers_by_feature[source] = tables

    def set_drained(self, is_drained: bool) -> None:
        """Make this host ineligible for all VIPs, or eligible again."""
        self._is_drained = is_drained
        self._publish_host_entry()

    def keep_vips_at_shutdown(self, vips: Collection[IPAddress]) -> None:
        """Keep these VIPs on this host while the router restarts. VIPs that other hosts own are ignored.

        VIPs on kube-proxy's `kube-ipvs0` cannot stay, because only a running router answers ARP for them.
        """
        self.vips_kept_at_shutdown |= (
            self.owned_vips().intersection({*vips, *self._adopted_vip_deadlines}) - self._interfaces.lan.ipvs_addresses
        )
        self._bgp_vips_kept_at_shutdown |= self.bgp_eligible_vips().intersection(vips)

    def subscribe(self, on_changed: Callable[[], None]) -> None:
        """Register a callback that runs when any host's claim in the VIP election changes. It must not block."""
        self._subscribers.append(on_changed)

    @property
    def lan(self) -> LanSnapshot:
        """Return the host's interfaces and source routing. They are reread only while a VIP is requested."""
        return self._interfaces.lan

    def requested_vips(self) -> list[IPAddress]:
        """Return all requested VIPs, sorted."""
        return [*self._merged_requests]

    def owner(self, vip: IPAddress) -> PeerName | None:
        """Return the owner of a VIP, according to gossip."""
        return owner_of(vip, self._claims.claims_for(vip))

    def last_owner(self, vip: IPAddress) -> PeerName | None:
        """Return the owner of a VIP, or else its most recent owner. A restarting owner briefly has no claim."""
        is_anycast = self._claims.local_claim(vip).ineligibility_reason == BY_BGP
        return self.owner(vip) or (None if is_anycast else self._last_owners.get(vip))

    def bgp_advertisers(self, vip: IPAddress) -> frozenset[PeerName]:
        """Return the hosts that may advertise a VIP by BGP, including those whose routers are restarting."""
        return frozenset(
            peer for peer, claim in self._claims.claims_for(vip).items() if claim.ineligibility_reason == BY_BGP
        )

    def stale_claimants(self, vip: IPAddress) -> frozenset[PeerName]:
        """Return the former owners that still claim a VIP after its failover."""
        owner = self.owner(vip)
        return frozenset(
            peer for peer, claim in self._claims.claims_for(vip).items() if claim.is_owner and owner not in (None, peer)
        )

    def owned_vips(self) -> frozenset[IPAddress]:
        """Return the VIPs that this host owns."""
        return self._interfaces.owned_vips

    def bgp_eligible_vips(self) -> frozenset[IPAddress]:
        """Return the VIPs that this host may advertise by BGP, because no host owns them on a LAN."""
        return frozenset(
            vip
            for vip in self.requested_vips()
            if self._claims.local_claim(vip).ineligibility_reason == BY_BGP and self.owner(vip) is None
        )

    def recently_failed_owners(self) -> frozenset[PeerName]:
        """Return the hosts whose VIPs this host has just taken over. The mesh may still list them as reachable."""
        now = trio.current_time()
        self._failed_owner_expires_at = {
            peer: expiry for peer, expiry in self._failed_owner_expires_at.items() if now < expiry
        }
        return frozenset(self._failed_owner_expires_at)

    async def wait_until_claims_published(self) -> None:
        """Wait until this host has published a claim for each requested VIP."""
        await poll_until(
            lambda: (
                self._merged_requests.keys() <= {*self._claims.claimed_vips()}.difference(self._adopted_vip_deadlines)
            )
        )

    async def wait_for_owners(self, vips: Collection[IPAddress]) -> None:
        """Wait until each VIP has an owner or no eligible host, for at most `FIRST_OWNER_TIMEOUT_S`."""
        with trio.move_on_after(FIRST_OWNER_TIMEOUT_S):
            await poll_until(lambda: not any(map(self._is_election_pending, vips)))

    async def wait_until_vips_released(self) -> None:
        """Wait until this host owns no VIP, and has handed over all their connections."""
        await poll_until(lambda: not self.owned_vips() and not self._vips_in_handover)

    async def wait_for_shutdown(self) -> None:
        """Wait until `shut_down` has passed this host's VIPs to their new owners."""
        await self._shutdown_finished.wait()

    async def find_address_conflict(self, address: IPAddress) -> str:
        """Probe a prospective VIP for an address conflict. Return the conflicting host or MAC, or an empty string."""
        if address in self.protected_addresses:
            return self.protected_addresses[address]
        if self._claims.is_claimed(address):
            return ""
        self._refresh_interfaces()
        if role := self._interfaces.lan.describe_reserved_address(address):
            return f"the LAN as {role}"
        user = await self._interfaces.find_address_conflict(address)
        peer = self._claims.peer_with_mac(user)
        return user if peer is None else f"the host {self._nickname(peer)}"

    async def check_address_available(self, address: IPAddress) -> None:
        """Raise `LocalError` if an address cannot become a VIP, or `Conflict` if it is in use."""
        is_reserved = (
            address.packed[0] == 0 or address.packed == b"\xff" * 4
            if isinstance(address, IPv4Address)
            else address.ipv4_mapped is not None
        )
        if is_reserved or address.is_link_local:
            raise invalid_vip_error(address)
        self._refresh_interfaces()
        if role := self._interfaces.lan.describe_reserved_address(address):
            raise LocalError(f"{address} is {role}; choose an unused host address of that subnet")
        if user := await self.find_address_conflict(address):
            raise Conflict(f"{address} is used by {user}; choose another address")

    async def is_on_lan(self, address: IPAddress) -> bool:
        """Return whether any reachable host may have an interface in the subnet of an address."""
        self._refresh_interfaces()
        return self._interfaces.nic_or_reason(
            address
        ) != NO_INTERFACE or await self._failure_detector.may_be_in_peer_subnet(address)

    def vip_reports(self) -> list[VipReport]:
        """Return each requested VIP with its owner and the state of all hosts."""
        nicknames = self._mesh.core.nicknames()
        reachable = self._reachable_peers()
        return [
            vip_report(
                vip,
                (request.display_name for request in self._requests_for(vip)),
                self._claims.claims_for(vip),
                reachable,
                self._preferred_owners(vip),
                nicknames,
                request.owner_policy,
            )
            for vip, request in self._merged_requests.items()
        ]

    def drained_hosts(self) -> list[str]:
        """Return the sorted nicknames of the drained hosts, whether they are reachable or not."""
        return sorted(map(self._nickname, self._claims.drained_peers()))

    def _is_election_pending(self, vip: IPAddress) -> bool:
        claims = self._claims.claims_for(vip)
        reachable = self._reachable_peers()
        return self.owner(vip) is None and (
            not reachable <= claims.keys() or bool(rank_candidates(vip, claims, reachable))
        )

    def _requests_for(self, vip: IPAddress) -> Iterable[VipRequest]:
        return (requests[vip] for _, requests in sorted(self._requests_by_feature.items()) if vip in requests)

    def _preferred_owners(self, vip: IPAddress) -> frozenset[PeerName]:
        request = self._merged_requests[vip]
        return self._nicknames_to_peers(request.owner_policy.preferred_hosts) or request.preferred_owners

    def _nicknames_to_peers(self, names: Collection[str]) -> frozenset[PeerName]:
        """Return the peers with these nicknames, which must be in lower case."""
        nicknames = self._mesh.core.nicknames() if names else {}
        return frozenset(peer for peer, nickname in nicknames.items() if nickname.lower() in names)

    def _reachable_peers(self) -> frozenset[PeerName]:
        return frozenset(self._mesh.core.reachable_peers()) | {self._local_peer}

    def _nickname(self, peer: PeerName) -> str:
        return self._mesh.core.nicknames().get(peer) or peer

    def _warnings(self) -> Iterable[str]:
        return unowned_vip_warnings(self.vip_reports())

    def _metrics(self) -> Iterable[Metric]:
        yield Sample("weave_host_drained", "Whether this host is drained.", SampleKind.GAUGE, self._is_drained)
        for vip in self.requested_vips():
            yield Sample(
                "weave_outside_address_held",
                "Whether this host owns a VIP (an external IP or egress IP).",
                SampleKind.GAUGE,
                vip in self.owned_vips(),
                (("address", str(vip)),),
            )

    def _receive_claims(self, changes: Sequence[ChannelChange]) -> None:
        for change in changes:
            self._failed_owner_expires_at.pop(change.owner, None)
        self._claims.receive(changes)

    def _notify_subscribers(self) -> None:
        self._election_reconciler.trigger()
        for on_changed in self._subscribers:
            on_changed()

    # --- eligibility ---------------------------------------------------------------------------------------------

    def _refresh_interfaces(self) -> None:
        if self._interfaces.refresh_if_lan_changed():
            self._election_reconciler.trigger()

    def _publish_host_entry(self) -> None:
        self._claims.publish_host_entry(
            HostGossipEntry(frozenset(self._interfaces.lan.local_macs[:MAX_MACS]), self._is_drained)
        )

    def _read_host_state(self) -> HostEligibilityState:
        exposed = frozenset(filter(self._host_exposure.is_exposed_for_ip_version, (4, 6)))
        return HostEligibilityState(
            self._host_exposure.bridge_subnets,
            exposed,
            frozenset(filter(is_forwarding, exposed)),
            self._is_drained,
            {source: tables.error for source, tables in self._nft_reconcilers_by_feature.items() if tables.error},
            frozenset(filter(self._interfaces.has_default_route, exposed)),
        )

    def _ineligibility_reason(self, vip: IPAddress, host: HostEligibilityState) -> IneligibilityReason | None:
        """Return why this host is ineligible to own a VIP; None if it is eligible."""
        request = self._merged_requests[vip]
        nic = self._interfaces.nic_or_reason(vip)
        if vip in self.protected_addresses and vip not in self.lan.permanent_addresses:
            user = self.protected_addresses[vip]
            return IneligibilityReason(IneligibilityCode.RESERVED_ADDRESS, (f"reserved for {user}",))
        if host.is_drained:
            return DRAINED
        if self._local_peer in self._nicknames_to_peers(request.owner_policy.excluded_hosts):
            return EXCLUDED
        if nic == NO_INTERFACE and self._settings.bgp_peers and request.allows_bgp:
            return BY_BGP
        if isinstance(nic, IneligibilityReason):
            return nic
        reachable = self._reachable_peers()
        claims = {peer: claim for peer, claim in self._claims.claims_for(vip).items() if peer in reachable}
        if self._are_backends_unreachable(vip) and any(
            claim.ineligibility_reason == PARTITIONED for claim in claims.values()
        ):
            return PARTITIONED  # `_handle_dad_probe` has proved the partition, on this host or on a peer on this side
        errors = [
            error for source, error in host.nft_table_errors.items() if vip in self._requests_by_feature.get(source, ())
        ]
        return (
            forwarding_ineligibility_reason(vip, request, host, self._settings.ipalloc_default_subnet)
            or (IneligibilityReason(IneligibilityCode.OTHER, (errors[0],)) if errors else None)
            or self._nic_health.ineligibility_reason(nic)
            or self._conflicts.backoff_reason(vip)
            or missing_default_route_reason(
                vip, host, (claim for peer, claim in claims.items() if peer != self._local_peer)
            )
        )

    def _are_backends_unreachable(self, vip: IPAddress) -> bool:
        """Return whether all backends of a VIP are on unreachable hosts."""
        hosts = self._merged_requests[vip].backend_hosts if vip in self._merged_requests else frozenset()
        return bool(hosts) and hosts.isdisjoint(self._reachable_peers())

    def _handle_dad_probe(self, vip: IPAddress, mac: str) -> None:
        """Handle a duplicate address detection (DAD) probe for a VIP that this host owns.

        If the sender is a peer that the mesh cannot reach, and this host can reach no backend of the VIP, this host
        declares itself ineligible, so that the peer can take over.
        """
        peer = self._claims.peer_with_mac(mac)
        if peer is not None and peer not in self._reachable_peers() and self._are_backends_unreachable(vip):
            self._claims.publish(vip, replace(self._claims.local_claim(vip), ineligibility_reason=PARTITIONED))

    # --- election ------------------------------------------------------------------------------------------------

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Acquire, renew and release VIPs until cancelled. The controller is idle while no VIP is requested."""
        async with trio.open_nursery() as self._nursery:
            with self._interfaces.open_sockets(self._nursery):
                try:
                    await self._interfaces.adopt_vips()
                except WeaveError as exc:
                    log.warning("cannot adopt the VIPs of the previous router process", extra=fields(reason=exc))
                self._adopted_vip_deadlines = dict.fromkeys(self.owned_vips(), trio.current_time() + ADOPTION_S)
                for vip in self._adopted_vip_deadlines:
                    log.info("adopted a VIP of the previous router process", extra=fields(address=vip))
                for reconciler in (
                    self._election_reconciler,
                    self._renewal_reconciler,
                    self._failure_detector.reconciler,
                    self._nic_health.reconciler,
                ):
                    self._nursery.start_soon(reconciler.run)
                task_status.started()
                await self._initial_sync.wait()
                self._election_reconciler.trigger()
                await trio.sleep_forever()

    async def shut_down(self) -> None:
        """Withdraw this host's VIP claims, so that the standbys take over without a timeout.

        The VIPs that were passed to `prepare_graceful_restart` stay on this host.
        """
        self.vips_kept_at_shutdown &= self.owned_vips()
        successors = self._find_next_owners(self.owned_vips() - self.vips_kept_at_shutdown)
        try:
            await self.handover.send_conntrack_entries(successors)
            await self._withdraw_claims_at_shutdown()
            await self._finish_conntrack_handover(successors)
        except WeaveError as exc:
            log.warning(
                "graceful shutdown of the VIPs failed; the VIPs fail over when their leases expire",
                extra=fields(reason=exc),
            )
        finally:
            self._shutdown_finished.set()

    async def _withdraw_claims_at_shutdown(self) -> None:
        self._is_stopping = True
        has_withdrawn = self._withdraw_claims(
            {*self._claims.claimed_vips(), *self.owned_vips()}
            - self.vips_kept_at_shutdown
            - self._bgp_vips_kept_at_shutdown
        )
        if self.vips_kept_at_shutdown:
            log.info("keeping VIPs during the restart", extra=fields(count=len(self.vips_kept_at_shutdown)))
            await self._interfaces.keep_vips_for_restart()
        if has_withdrawn:
            await trio.sleep(GOSSIP_FLUSH_S)

    async def _run_election(self) -> None:
        requested = {} if self._is_stopping else self._merged_requests
        now = trio.current_time()
        self._adopted_vip_deadlines = {
            vip: until for vip, until in self._adopted_vip_deadlines.items() if now < until and vip in self.owned_vips()
        }
        self._election_reconciler.trigger_at(min(self._adopted_vip_deadlines.values(), default=inf))
        self._withdraw_claims(
            {*self._claims.claimed_vips(), *self.owned_vips()}
            - {*requested, *self._adopted_vip_deadlines, *self.vips_kept_at_shutdown, *self._bgp_vips_kept_at_shutdown}
        )
        if requested or self._adopted_vip_deadlines:
            self._renewal_reconciler.trigger_at(ceil(now) + 1)
            self._interfaces.refresh_if_lan_changed()
            self._publish_host_entry()
            self._host_state = host = self._read_host_state()
            for vip in self._adopted_vip_deadlines:
                self._claim_adopted_vip(vip, host)
        owned = self.owned_vips()
        actions = {vip: self._elect_vip_owner(vip, host, is_owned=vip in owned) for vip in requested}
        self._release_vips({vip for vip, action in actions.items() if action is ElectionAction.RELEASE})
        self._failure_detector.set_monitored_vips(
            (vip for vip, action in actions.items() if action is ElectionAction.MONITOR), self._are_backends_unreachable
        )
        self._update_last_owners()
        before = self._vips_with_stale_claims
        self._vips_with_stale_claims = {vip for vip in self.owned_vips() if self.stale_claimants(vip)}
        for vip in before - self._vips_with_stale_claims:  # clients may have cached the MAC of the other owner
            self._interfaces.announce(vip)

    def _claim_adopted_vip(self, vip: IPAddress, host: HostEligibilityState) -> None:
        """Claim a VIP of the previous router process, unless a reachable peer has taken it over.

        The claim does not wait for the sync, because peers that restart at the same time would elect another owner.
        """
        claims = {peer: claim for peer, claim in self._claims.claims_for(vip).items() if peer != self._local_peer}
        if owner_of(vip, claims) in self._reachable_peers():
            self._claims.publish(vip, None)
        elif highest_term_claimant(vip, self._claims.claims_for(vip)) != self._local_peer:
            term = election.next_term(claims) + 1  # outranks a peer that claims the VIP at the same time
            has_default_route = vip.version in host.default_route_ip_versions
            self._claims.publish(vip, VipClaim(term, is_owner=True, has_default_route=has_default_route))

    def _elect_vip_owner(self, vip: IPAddress, host: HostEligibilityState, *, is_owned: bool) -> ElectionAction:
        """Publish this host's claim for a VIP, and return the next action. The caller releases the VIP."""
        if vip in self._adopted_vip_deadlines:
            if not self._initial_sync.is_finished():
                return ElectionAction.NONE
            del self._adopted_vip_deadlines[vip]
        claim = replace(
            self._claims.local_claim(vip),
            ineligibility_reason=self._ineligibility_reason(vip, host),
            has_default_route=vip.version in host.default_route_ip_versions,
        )
        self._claims.publish(vip, claim)
        action = self._decide_election_action(vip)
        is_justified = action is ElectionAction.KEEP and (is_owned or vip in self._vips_being_acquired)
        if (is_owned or claim.term) and not is_justified:
            return ElectionAction.RELEASE
        if action is ElectionAction.ACQUIRE:
            self._start_acquiring(vip)
        return action

    def _decide_election_action(self, vip: IPAddress) -> ElectionAction:
        if vip not in self._merged_requests or self._is_stopping:
            return ElectionAction.RELEASE
        return election.decide_election_action(
            vip, self._local_peer, self._claims.claims_for(vip), self._reachable_peers(), self._preferred_owners(vip)
        )

    def _update_last_owners(self) -> None:
        before = self._last_owners
        self._last_owners = {vip: owner for vip in self._merged_requests if (owner := self.last_owner(vip)) is not None}
        for vip, owner in self._last_owners.items() - before.items():
            self.handover.owner_changed(vip, owner)

    def _find_next_owners(self, vips: Iterable[IPAddress]) -> Receivers:
        """Return the next owner of each VIP that this host still owns and can pass to another host."""
        successors = {}
        for vip in self.owned_vips().intersection(vips, self._merged_requests):
            claims = self._claims.claims_for(vip)
            order = rank_candidates(
                vip, claims, self._reachable_peers() - {self._local_peer}, self._preferred_owners(vip)
            )
            if order and highest_term_claimant(vip, claims) == self._local_peer:
                successors[vip] = {order[0]}
        return successors

    def _release_vips(self, vips: set[IPAddress]) -> None:
        """Release VIPs: after a handover of their connections if they have a successor, otherwise at once."""
        successors = self._find_next_owners(vips)
        for vip in vips - successors.keys():
            self._release_vip(vip)
        if starting := {vip: peers for vip, peers in successors.items() if vip not in self._vips_in_handover}:
            self._vips_in_handover |= starting.keys()
            self._nursery.start_soon(self._hand_over_vips, starting)

    async def _hand_over_vips(self, successors: Receivers) -> None:
        try:
            await self.handover.send_conntrack_entries(successors)
            released = {
                vip: peers
                for vip, peers in successors.items()
                if self._decide_election_action(vip) is ElectionAction.RELEASE
            }
            for vip in released.keys() & self.owned_vips() - self.vips_kept_at_shutdown:
                self._release_vip(vip)
            await self._finish_conntrack_handover(released)
        except WeaveError as exc:
            log.warning("cannot release a VIP; retrying", extra=fields(reason=exc))
            await trio.sleep(RENEWAL_S)
        finally:
            self._vips_in_handover -= successors.keys()
            self._election_reconciler.trigger()

    async def _finish_conntrack_handover(self, vips: Collection[IPAddress]) -> None:
        """Wait for the new owners of released VIPs, and send them the connections that began in the meantime."""
        if not vips:
            return
        with trio.move_on_after(FIRST_OWNER_TIMEOUT_S):
            await poll_until(lambda: all(map(self.owner, vips)), ANNOUNCEMENT_S / 10)
        await trio.sleep(ANNOUNCEMENT_S)
        await self.handover.send_new_conntrack_entries(
            {vip: {owner} for vip in vips if (owner := self.owner(vip)) is not None}
        )

    def _release_vip(self, vip: IPAddress) -> None:
        """Stop answering ARP and NDP for a VIP, then publish the release so that the standby takes over immediately."""
        claim = self._claims.local_claim(vip)
        if vip in self.owned_vips():
            self._interfaces.remove_vips([vip])
            reason = {} if claim.ineligibility_reason is None else {"reason": claim.ineligibility_reason.message}
            log.info("released a VIP", extra=fields(address=vip, **reason))
        self._claims.publish(vip, replace(claim, term=0, is_owner=False))

    def _withdraw_claims(self, vips: Collection[IPAddress]) -> bool:
        """Release these VIPs and withdraw this host's claims for them. Return False if `vips` is empty."""
        for vip in vips:
            self._release_vip(vip)
            self._claims.publish(vip, None)
            self._conflicts.forget(vip)
        return bool(vips)

    def _start_acquiring(self, vip: IPAddress) -> None:
        if vip not in self._vips_being_acquired and self._decide_election_action(vip) in (
            ElectionAction.ACQUIRE,
            ElectionAction.MONITOR,
        ):
            self._vips_being_acquired.add(vip)
            term = election.next_term(self._claims.claims_for(vip))
            self._claims.publish(vip, replace(self._claims.local_claim(vip), term=term, is_owner=False))
            self._nursery.start_soon(self._acquire_vip, vip)

    async def _acquire_vip(self, vip: IPAddress) -> None:
        """Probe a claimed VIP for an address conflict, start answering ARP and NDP for the VIP, and announce it."""

        def is_elected() -> bool:
            return self._decide_election_action(vip) is ElectionAction.KEEP

        try:
            if (
                await self._conflicts.probe_vip_is_free(vip, is_elected, self._are_backends_unreachable)
                and is_elected()
            ):
                self._interfaces.add_vip(vip)
                log.info("acquired a VIP", extra=fields(address=vip))
                self._claims.publish(vip, replace(self._claims.local_claim(vip), is_owner=True))
                self._interfaces.announce(vip)
        except WeaveError as exc:
            log.warning("cannot acquire a VIP", extra=fields(address=vip, reason=exc))
            self._conflicts.start_backoff(vip, IneligibilityReason(IneligibilityCode.OTHER, (str(exc),)))
        finally:
            self._vips_being_acquired.discard(vip)
            self._election_reconciler.trigger()

    async def _renew_vip_lease(self) -> None:
        """Renew the VIP lease, resolve address conflicts, and rerun the election if eligibility has changed."""
        owned = self.owned_vips()
        if not (self._merged_requests or owned):
            return
        self._renewal_reconciler.trigger_at(int(trio.current_time()) + RENEWAL_S)  # a whole second, to share a wake-up
        try:
            self._refresh_interfaces()
            for vip, mac in self._interfaces.renew_lease_and_find_conflicts().items():
                self._conflicts.resolve(vip, mac, self._reachable_peers(), self._release_vip)
        finally:
            if self.owned_vips() != owned or self._read_host_state() != self._host_state:
                self._election_reconciler.trigger()

    # --- failover ------------------------------------------------------------------------------------------------

    def _take_over_vips(self, group: MonitoredVipGroup) -> None:
        log.warning(
            "failover: the VIP owner is not responding; taking over its VIPs",
            extra=fields(owner=self._nickname(group.owner), addresses=",".join(map(str, group.vips))),
        )
        self._failed_owner_expires_at[group.owner] = trio.current_time() + FAILED_PEER_TTL_S
        for vip in group.vips:
            self._start_acquiring(vip)

    async def _is_vip_claimed_or_answered(self, vip: IPAddress) -> bool:
        self._refresh_interfaces()
        return bool(self._claims.local_claim(vip).term or vip in self.owned_vips() or await self._interfaces.probe(vip))


async def poll_until(condition: Callable[[], bool], interval_s: float = PROBE_TIMEOUT_S) -> None:
    """Poll until a condition is true. Intended for short waits on the VIP election."""
    while not condition():  # noqa: ASYNC110
        await trio.sleep(interval_s)
