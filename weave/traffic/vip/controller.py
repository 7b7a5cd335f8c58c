"""The VIP controller: each requested VIP has one owner at a time, and fails over to a standby.

    services, egress, Kubernetes  --request-->  VipController  <--claims-->  gossip channel `outside`
                                                     |
                                            ARP and NDP replies, or a BGP route

`lifecycle` decides, `driver` executes its effects, and an `Announcer` attracts the traffic. This module gathers the
inputs of the lifecycle, and answers the features' queries about VIPs.
A protected address, such as a host's own IP, never becomes a VIP: it gets no owner and no nftables rule.
The election runs only after a change. While nothing changes, the owner renews its lease and the standby probes.
"""

import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping
from ipaddress import IPv4Address
from math import ceil

import trio

from weave.api.errors import Conflict
from weave.api.monitoring.samples import Metric, Sample, SampleKind
from weave.api.presence import HostState
from weave.api.traffic.vip import VipReport, invalid_vip_error, unowned_vip_findings
from weave.config.settings import Settings
from weave.controllers.component import CheckInputs, Component
from weave.controllers.containers.ips.exposure import HostExposure
from weave.controllers.hosts.directory import HostDirectory
from weave.controllers.presence.controller import PresenceController
from weave.controllers.synced import SYNC_TIMEOUT_S, InitialGossipSync
from weave.errors import LocalError, WeaveError
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.host.sysctl import is_forwarding
from weave.system.concurrency import poll_until
from weave.system.reconciler import Reconciler
from weave.traffic.vip.announcer import Announcer
from weave.traffic.vip.connections.handover import ConnectionHandover
from weave.traffic.vip.core import election, events
from weave.traffic.vip.core.claims import VipClaimTable
from weave.traffic.vip.core.election import AnnouncerKind, VipClaim, VipRequest, owner_of, rank_candidates
from weave.traffic.vip.core.eligibility import HostEligibilityState, LanSnapshot, Nic, forwarding_ineligibility_reason
from weave.traffic.vip.core.lifecycle import Phase
from weave.traffic.vip.core.reasons import DRAINED, EXCLUDED, NO_INTERFACE, IneligibilityCode, IneligibilityReason
from weave.traffic.vip.driver import LifecycleDriver
from weave.traffic.vip.gossip import CHANNEL, MAX_MACS, HostGossipEntry
from weave.traffic.vip.layer2 import Layer2Announcer
from weave.traffic.vip.limits import RENEWAL_S
from weave.traffic.vip.probes.gateways import GatewayMonitor
from weave.traffic.vip.probes.nic_health import NicHealthMonitor
from weave.traffic.vip.probes.witnesses import WitnessChannel
from weave.traffic.vip.report import explain_ownerless_vip, vip_report

log = logging.getLogger("weave.vip")

FIRST_OWNER_TIMEOUT_S = 2.0
"""How long a command waits for the first owner of a VIP. The election takes 0.6 s."""
ADOPTION_S = SYNC_TIMEOUT_S + 5.0
"""How long a restarted router keeps a VIP of its previous process that no feature has requested yet."""
HANDOVER_POLL_S = 0.01
GOSSIP_FLUSH_S = 0.06
"""The time to wait for published claims to be gossiped. The mesh sends them within 0.05 s."""


class VipController:
    """Runs the election for all requested VIPs, and configures the VIPs that this host owns."""

    def __init__(
        self,
        settings: Settings,
        mesh: MeshService,
        presence: PresenceController,
        exposure: HostExposure,
        synced: InitialGossipSync,
        hosts: HostDirectory,
    ) -> None:
        self._settings = settings
        self._mesh = mesh
        self._presence = presence
        self._hosts = hosts
        self._local_peer = me = presence.current.local_peer
        self._host_exposure = exposure
        self._initial_sync = synced
        self.handover = ConnectionHandover(mesh, me, settings.container_ranges)
        self._layer2 = Layer2Announcer(settings.bridge, lambda vip, mac: self._driver.step(events.DadProbed(vip, mac)))
        self._announcers: dict[AnnouncerKind, Announcer] = {AnnouncerKind.LAYER2: self._layer2}
        self.on_lan_changed = self._layer2.on_lan_changed
        self.protected_addresses: Mapping[IPAddress, str] = {}
        """The addresses that must not work as VIPs because hosts depend on them, each with the machine that uses it."""
        self.on_protected_addresses_changed = Hook[[Collection[IPAddress]]]()
        self.vips_kept_at_shutdown: frozenset[IPAddress] = frozenset()
        """The owned VIPs that stay on this host after the shutdown."""
        self._restart_safe_vips: set[IPAddress] = set()
        """The VIPs that a next router process will request."""
        self._claims = VipClaimTable(mesh, me, self._notify_subscribers)
        self._requests_by_feature: dict[str, Mapping[IPAddress, VipRequest]] = {}
        self._merged_requests: dict[IPAddress, VipRequest] = {}
        """The combined request of all features for each VIP, sorted by VIP."""
        self._nft_reconcilers_by_feature: dict[str, Reconciler] = {}
        self._host_state: HostEligibilityState | None = None
        """The conditions at the last election."""
        self._last_owners: dict[IPAddress, PeerName] = {}
        self._shutdown_finished = trio.Event()
        self._subscribers: list[Callable[[], None]] = []
        self._is_drained = self._is_cordoned = False
        self._create_lifecycle()
        exposure.on_bridge_addresses_published.subscribe(lambda _addresses: self._driver.invalidate())
        presence.on_changed.subscribe(self._driver.invalidate)
        hosts.on_matches_changed.subscribe(self._driver.invalidate)

    def _create_lifecycle(self) -> None:
        """Create the lifecycle's driver, and the monitors that supply its inputs."""
        self._witnesses = WitnessChannel(self._mesh, self._layer2, self._is_vip_claimed_or_answered)
        self._driver = LifecycleDriver(
            self._local_peer,
            claims=self._claims,
            layer2=self._layer2,
            announcers=self._announcers,
            witnesses=self._witnesses,
            handover=self.handover,
            observe=self._observe,
            nickname=self._nickname,
        )
        self._lifecycle = self._driver.lifecycle
        self._gateways = GatewayMonitor(self._layer2.prober)
        self._nic_health = NicHealthMonitor(
            self._layer2, self._claims, self._other_peers, self._witnesses.request_probe, self._driver.invalidate
        )
        self._renewal_reconciler = Reconciler(
            "vip-renewal", self._renew_vip_lease, impact="the VIPs of this host may expire", max_backoff_s=RENEWAL_S
        )
        self._witnesses.on_probe_requested.subscribe(self._nic_health.suspect)
        self._layer2.on_lease_expired.subscribe(self._driver.invalidate)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        rpc = self._witnesses.rpc
        return Component(
            name="VIPs",
            tasks=(self.run, rpc.run),
            on_graceful_shutdown=self.shut_down,
            gossip_handlers={CHANNEL: self._claims.receive},
            message_handlers={CHANNEL: rpc.receive_message},
            warnings=lambda: unowned_vip_findings(self.vip_reports()),
            metrics=self._metrics,
            check=CheckInputs(
                explain_unreachable=lambda client, address, _service: (
                    () if client else explain_ownerless_vip(self.vip_reports(), address)
                )
            ),
            rejected_message_counts=lambda: (
                rpc.dropped_message_counts + Counter({"malformed outside address": self._claims.invalid_entry_count})
            ),
        )

    def add_announcer(self, kind: AnnouncerKind, announcer: Announcer) -> None:
        """Add an announcer for the VIPs in whose subnets this host has no interface."""
        self._announcers[kind] = announcer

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
            self._driver.invalidate()

    def set_protected_addresses(self, users: Mapping[IPAddress, str]) -> None:
        """Replace the protected addresses. Addresses in the container ranges are ignored, because IPAM assigns them."""
        ranges = self._settings.container_ranges
        protected = {ip: user for ip, user in users.items() if not any(ip in network for network in ranges)}
        if protected != self.protected_addresses:
            self.protected_addresses = protected
            self._driver.invalidate()
            self.on_protected_addresses_changed(protected)

    def require_nft_tables_for_vips(self, source: str, tables: Reconciler) -> None:
        """Make this host ineligible for the VIPs of the feature `source` while the reconciler `tables` is failing."""
        self._nft_reconcilers_by_feature[source] = tables

    def set_drained(self, is_drained: bool) -> None:
        """Make this host ineligible for all VIPs, or eligible again."""
        self._is_drained = is_drained
        self._publish_host_entry()
        self._driver.invalidate()

    def set_cordoned(self, is_cordoned: bool) -> None:
        """Make this host leave its VIPs to any other eligible host, or stop doing so."""
        self._is_cordoned = is_cordoned
        self._driver.invalidate()

    def keep_vips_at_shutdown(self, vips: Collection[IPAddress]) -> None:
        """Keep these VIPs on this host while the router restarts. VIPs that other hosts own are ignored.

        VIPs on kube-proxy's `kube-ipvs0` cannot stay, because only a running router answers ARP for them.
        """
        self._restart_safe_vips.update(vips, self._lifecycle.vips_in(Phase.ADOPTED))

    def subscribe(self, on_changed: Callable[[], None]) -> None:
        """Register a callback that runs when any host's claim in the VIP election changes. It must not block."""
        self._subscribers.append(on_changed)

    @property
    def lan(self) -> LanSnapshot:
        """Return the host's interfaces and source routing. They are reread only while a VIP is requested."""
        return self._layer2.lan

    def requested_vips(self) -> list[IPAddress]:
        """Return all requested VIPs, sorted."""
        return [*self._merged_requests]

    def owner(self, vip: IPAddress) -> PeerName | None:
        """Return the owner of a VIP, according to gossip."""
        return owner_of(vip, self._claims.claims_for(vip))

    def last_owner(self, vip: IPAddress) -> PeerName | None:
        """Return the owner of a VIP, or else its most recent owner. A restarting owner briefly has no claim."""
        is_anycast = self._claims.local_claim(vip).is_anycast
        return self.owner(vip) or (None if is_anycast else self._last_owners.get(vip))

    def bgp_advertisers(self, vip: IPAddress) -> frozenset[PeerName]:
        """Return the hosts that may advertise a VIP by BGP, including those whose routers are restarting."""
        return frozenset(peer for peer, claim in self._claims.claims_for(vip).items() if claim.is_anycast)

    def stale_claimants(self, vip: IPAddress) -> frozenset[PeerName]:
        """Return the former owners that still claim a VIP after its failover."""
        owner = self.owner(vip)
        return frozenset(
            peer for peer, claim in self._claims.claims_for(vip).items() if claim.is_owner and owner not in (None, peer)
        )

    def owned_vips(self) -> frozenset[IPAddress]:
        """Return the VIPs that this host owns."""
        return self._layer2.announced_vips

    def cordoned_hosts(self, vip: IPAddress) -> frozenset[PeerName]:
        """Return the hosts that serve a VIP only if no other host can."""
        return frozenset(peer for peer, claim in self._claims.claims_for(vip).items() if claim.is_cordoned)

    def recently_failed_owners(self) -> frozenset[PeerName]:
        """Return the hosts whose VIPs this host has taken over, and whose failure presence cannot know yet."""
        presence = self._presence.current
        return (presence.connected | presence.unverified).intersection(
            peer
            for vip, (peer, last_claim) in self._lifecycle.failed_owners().items()
            if self._claims.claims_for(vip).get(peer) == last_claim
        )

    async def wait_until_claims_published(self) -> None:
        """Wait until this host has published a claim for each requested VIP."""
        await poll_until(
            lambda: (
                self._merged_requests.keys() <= {*self._claims.claimed_vips()} - self._lifecycle.vips_in(Phase.ADOPTED)
            )
        )

    async def wait_for_owners(self, vips: Collection[IPAddress]) -> None:
        """Wait until each VIP has an owner or no eligible host, for at most `FIRST_OWNER_TIMEOUT_S`."""
        with trio.move_on_after(FIRST_OWNER_TIMEOUT_S):
            await poll_until(lambda: not any(map(self._is_election_pending, vips)))

    async def wait_until_vips_released(self) -> None:
        """Wait until this host owns no VIP, and has handed over all their connections."""
        await poll_until(lambda: not self.owned_vips(), HANDOVER_POLL_S)
        await self._wait_for_handovers()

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
        if role := self._layer2.lan.describe_reserved_address(address):
            return f"the LAN as {role}"
        user = await self._layer2.find_address_conflict(address)
        peer = self._claims.peer_by_mac.get(user)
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
        if role := self._layer2.lan.describe_reserved_address(address):
            raise LocalError(f"{address} is {role}; choose an unused host address of that subnet")
        if user := await self.find_address_conflict(address):
            raise Conflict(f"{address} is used by {user}; choose another address")

    async def is_on_lan(self, address: IPAddress) -> bool:
        """Return whether any reachable host may have an interface in the subnet of an address."""
        self._refresh_interfaces()
        if self._layer2.nic_or_reason(address) != NO_INTERFACE:
            return True
        return await self._witnesses.may_be_in_subnet_of(self._other_peers(), address)

    def vip_reports(self) -> list[VipReport]:
        """Return each requested VIP with its owner and the state of all hosts."""
        nicknames = self._mesh.core.unique_nicknames()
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

    def local_nickname(self) -> str:
        """Return the name of this host in the reports."""
        return self._nickname(self._local_peer)

    def drained_peers(self) -> list[PeerName]:
        """Return the drained hosts, whether they are reachable or not."""
        return self._claims.drained_peers()

    def drained_hosts(self) -> list[str]:
        """Return the sorted nicknames of the drained hosts."""
        return sorted(map(self._nickname, self.drained_peers()))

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
        named = (self._hosts.find(nickname).peer for nickname in request.owner_policy.preferred_hosts)
        return frozenset(filter(None, named)) or request.preferred_owners

    def _reachable_peers(self) -> frozenset[PeerName]:
        """Return the hosts that take part in the election. The claims of a host that has just rebooted are void."""
        presence = self._presence.current
        return presence.connected - presence.in_state(HostState.REBOOTED) | {self._local_peer}

    def _other_peers(self) -> frozenset[PeerName]:
        return self._reachable_peers() - {self._local_peer}

    def _nickname(self, peer: PeerName) -> str:
        return self._mesh.core.unique_nicknames().get(peer, peer)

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

    def _notify_subscribers(self) -> None:
        self._driver.invalidate()
        for on_changed in self._subscribers:
            on_changed()

    # --- the inputs of the lifecycle -----------------------------------------------------------------------------

    def _refresh_interfaces(self) -> None:
        if self._layer2.refresh_if_lan_changed():
            self._driver.invalidate()

    def _publish_host_entry(self) -> None:
        self._claims.publish_host_entry(
            HostGossipEntry(frozenset(self._layer2.lan.local_macs[:MAX_MACS]), self._is_drained)
        )

    def _read_host_state(self) -> HostEligibilityState:
        exposed = frozenset(filter(self._host_exposure.is_exposed_for_ip_version, (4, 6)))
        return HostEligibilityState(
            self._host_exposure.bridge_subnets,
            exposed,
            frozenset(filter(is_forwarding, exposed)),
            self._is_drained,
            {source: tables.error for source, tables in self._nft_reconcilers_by_feature.items() if tables.error},
            {version: route for version in exposed if (route := self._layer2.read_default_route(version)) is not None},
        )

    def _observe(self) -> events.Observed:
        candidacies = {}
        adopted = self._lifecycle.vips_in(Phase.ADOPTED)
        if self._merged_requests or adopted:
            self._renewal_reconciler.trigger_at(ceil(trio.current_time()) + 1)
            self._layer2.refresh_if_lan_changed()
            self._publish_host_entry()
            self._host_state = host = self._read_host_state()
            candidacies = {vip: self._candidacy(vip, request, host) for vip, request in self._merged_requests.items()}
        self._update_last_owners()
        presence = self._presence.current
        return events.Observed(
            events.HostStates(
                self._reachable_peers(),
                presence.in_state(HostState.RESTARTING),
                is_isolated=presence.is_isolated,
                is_alone=self._initial_sync.is_waiting_for_first_peer(),
            ),
            candidacies,
            {vip: dict(self._claims.claims_for(vip)) for vip in (*candidacies, *adopted)},
            self._claims.peer_by_mac,
            {vip: kind for kind, announcer in self._announcers.items() for vip in announcer.announced_vips},
            self._initial_sync.is_finished(),
        )

    def _candidacy(self, vip: IPAddress, request: VipRequest, host: HostEligibilityState) -> events.Candidacy:
        kind, reason = self._select_announcer(vip, request)
        nic = self._layer2.nic(vip)
        reason = self._exclusion_reason(vip, request, host) or reason
        if reason is None and nic is not None:
            reason = self._forwarding_reason(vip, request, host) or self._nic_health.ineligibility_reason(nic)
        offer = VipClaim(
            ineligibility_reason=reason,
            has_default_route=vip.version in host.default_routes,
            announcer=kind if reason is None else AnnouncerKind.LAYER2,
            reaches_gateway=None if nic is None else self._gateways.reachability.get(nic),
            is_cordoned=self._is_cordoned,
        )
        backends = request.backend_hosts
        are_backends_unreachable = bool(backends) and backends.isdisjoint(self._presence.current.carrying)
        return events.Candidacy(offer, nic, self._preferred_owners(vip), are_backends_unreachable)

    def _select_announcer(
        self, vip: IPAddress, request: VipRequest
    ) -> tuple[AnnouncerKind, IneligibilityReason | None]:
        """Return the first announcer that is responsible for a VIP, and why it cannot announce the VIP."""
        for kind, announcer in self._announcers.items():
            if (reason := announcer.ineligibility_reason(vip, request)) != NO_INTERFACE:
                return kind, reason
        return AnnouncerKind.LAYER2, NO_INTERFACE

    def _exclusion_reason(
        self, vip: IPAddress, request: VipRequest, host: HostEligibilityState
    ) -> IneligibilityReason | None:
        """Return why no announcer of this host may announce a VIP."""
        if vip in self.protected_addresses and vip not in self.lan.permanent_addresses:
            user = self.protected_addresses[vip]
            return IneligibilityReason(IneligibilityCode.RESERVED_ADDRESS, (f"reserved for {user}",))
        if host.is_drained:
            return DRAINED
        excluded = map(self._hosts.find, request.owner_policy.excluded_hosts)
        return EXCLUDED if any(self._local_peer in match.candidates for match in excluded) else None

    def _forwarding_reason(
        self, vip: IPAddress, request: VipRequest, host: HostEligibilityState
    ) -> IneligibilityReason | None:
        """Return why this host cannot forward the connections of a VIP that it owns."""
        if reason := forwarding_ineligibility_reason(vip, request, host, self._settings.ipalloc_default_subnet):
            return reason
        for source, error in host.nft_table_errors.items():
            if vip in self._requests_by_feature.get(source, ()):
                return IneligibilityReason(IneligibilityCode.OTHER, (error,))
        return None

    def _gateways_to_probe(self, host: HostEligibilityState) -> dict[Nic, IPAddress]:
        """Return the gateways of the owner and the standby. The other hosts probe only after one of them has failed."""
        gateways = {}
        for vip in self._merged_requests:
            is_needed = self._lifecycle.phase(vip) is not Phase.IDLE or any(
                claim.reaches_gateway is False for claim in self._claims.claims_for(vip).values()
            )
            nic = self._layer2.nic(vip) if is_needed else None
            if nic is not None and (gateway := nic.gateway_of(host.default_routes.get(vip.version))) is not None:
                gateways[nic] = gateway
        return gateways

    def _update_last_owners(self) -> None:
        before = self._last_owners
        self._last_owners = {vip: owner for vip in self._merged_requests if (owner := self.last_owner(vip)) is not None}
        for vip, owner in self._last_owners.items() - before.items():
            self.handover.owner_changed(vip, owner)

    async def _renew_vip_lease(self) -> None:
        """Renew the VIP lease, probe for address conflicts, and rerun the election if eligibility has changed."""
        if not (self._merged_requests or self.owned_vips()):
            return
        self._renewal_reconciler.trigger_at(int(trio.current_time()) + RENEWAL_S)  # a whole second, to share a wake-up
        owned, gateways = self.owned_vips(), self._gateways.reachability
        try:
            self._refresh_interfaces()
            for answer in self._layer2.renew_lease_and_find_conflicts(self._lifecycle.contested_vips()):
                self._driver.step(events.ConflictFound(answer.target_ip, answer.sender_mac))
        finally:
            host = self._read_host_state()
            self._gateways.probe(self._gateways_to_probe(host))
            if (self.owned_vips(), self._gateways.reachability, host) != (owned, gateways, self._host_state):
                self._driver.invalidate()

    async def _is_vip_claimed_or_answered(self, vip: IPAddress) -> bool:
        self._refresh_interfaces()
        return bool(self._claims.local_claim(vip).term or vip in self.owned_vips() or await self._layer2.probe(vip))

    # --- start and shutdown --------------------------------------------------------------------------------------

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Acquire, renew and release VIPs until cancelled. The controller is idle while no VIP is requested."""
        async with trio.open_nursery() as nursery:
            with self._layer2.open_sockets(nursery):
                self._driver.start(nursery, await self._adopt_vips())
                nursery.start_soon(self._renewal_reconciler.run)
                nursery.start_soon(self._nic_health.reconciler.run)
                task_status.started()
                await self._initial_sync.wait()
                self._driver.invalidate()
                await trio.sleep_forever()

    async def _adopt_vips(self) -> events.Adopted:
        offers = {}
        try:
            await self._layer2.adopt_vips()
            for vip in self.owned_vips():
                offers[vip] = VipClaim(has_default_route=self._layer2.read_default_route(vip.version) is not None)
                log.info("adopted a VIP of the previous router process", extra=fields(address=vip))
        except WeaveError as exc:
            log.warning("cannot adopt the VIPs of the previous router process", extra=fields(reason=exc))
            offers = dict.fromkeys(self.owned_vips(), VipClaim())
        return events.Adopted(offers, trio.current_time() + ADOPTION_S)

    async def shut_down(self) -> None:
        """Hand over this host's VIPs and withdraw its claims, so that the standbys take over without a timeout.

        The VIPs that were passed to `keep_vips_at_shutdown` stay on this host.
        """
        kept = self._restart_safe_vips - (self.owned_vips() & self.lan.ipvs_addresses)
        has_claims = bool(self._claims.claimed_vips())
        self.vips_kept_at_shutdown = self._lifecycle.vips_in(Phase.ADOPTED, Phase.OWNER) & kept
        self.handover.shorten_rounds()
        try:
            self._driver.stop(frozenset(kept))
            await poll_until(lambda: not self._lifecycle.vips_in(Phase.OWNER, Phase.HANDING_OVER), HANDOVER_POLL_S)
            if self.vips_kept_at_shutdown:
                log.info("keeping VIPs during the restart", extra=fields(count=len(self.vips_kept_at_shutdown)))
                await self._layer2.keep_vips_for_restart()
            await trio.sleep(GOSSIP_FLUSH_S if has_claims else 0)
            await self._wait_for_handovers()
        except WeaveError as exc:
            log.warning(
                "graceful shutdown of the VIPs failed; the VIPs fail over when their leases expire",
                extra=fields(reason=exc),
            )
        finally:
            self._shutdown_finished.set()

    async def _wait_for_handovers(self) -> None:
        """Wait until the new owners of the released VIPs have the connections, or the missing ones are reported."""

        def find_successors() -> dict[IPAddress, PeerName]:
            peers = self._other_peers()
            return {
                vip: order[0]
                for vip in self._lifecycle.vips_to_hand_over() & self._merged_requests.keys()
                if (order := rank_candidates(vip, self._claims.claims_for(vip), peers, self._preferred_owners(vip)))
            }

        with trio.move_on_after(FIRST_OWNER_TIMEOUT_S):
            await poll_until(lambda: not find_successors(), HANDOVER_POLL_S)
        if late_successors := find_successors():
            self._driver.finish_handover(late_successors)
        await poll_until(lambda: not self._driver.running_handover_count, HANDOVER_POLL_S)
