"""The egress controller: replicates the egress rules, and keeps this host's egress tables loaded.

    add, remove  ->  gossip channel `egress`  ->  rules  --+
    the containers of all hosts, with their labels  -------+-->  clients  ->  tables of this host
    the owner of each egress IP  --------------------------+

The tables stay in the kernel when the router stops, and a restarted router leaves them unchanged until it has synced.
A container is added to the tables before it is attached, so even its first packet uses the egress IP.
"""

import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from math import inf

import trio

from store import Store
from weave.addresses import IPAddress, IPNetwork, ip_address, unspecified_address
from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.egress import LABEL, EgressReport, EgressRule, egress_rule_label
from weave.api.errors import Conflict, NotFound
from weave.api.vip import vip_configuration_warnings
from weave.api.virtual_servers import VirtualServer
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.endpoints import CHANNEL as ENDPOINTS
from weave.controllers.containers.exposure import HostExposure
from weave.controllers.containers.foreign_interfaces import ForeignInterfaceTracker
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.records import attachment_to_endpoint
from weave.controllers.lww import LwwMap
from weave.controllers.networks.registry import DOCKER_PREFIX
from weave.controllers.networks.vip_gateways import GatewayUser, VipGatewayController
from weave.controllers.presence.controller import PresenceController
from weave.controllers.replicated import COMPACT_INTERVAL_S, ReplicatedMap
from weave.controllers.synced import SYNC_TIMEOUT_S, InitialGossipSync
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.features.egress.client_routes import read_host_routes, sync_client_routes
from weave.features.egress.gossip import RULES
from weave.features.egress.inbound import InboundConnectionRestorer
from weave.features.egress.report import (
    duplicate_selector_warnings,
    egress_reports,
    no_via_warnings,
    via_version_warnings,
)
from weave.features.egress.reroute import EXTERNAL_ADDRESS, ContainerRerouter
from weave.features.egress.rule_copies import RuntimeEgressRuleCache
from weave.features.egress.ruleset import (
    EgressBridge,
    EgressTableContents,
    build_stale_conntrack_filter,
    egress_tables,
    nft_commands_to_block_clients,
)
from weave.features.egress.source_routing import sync_source_routing_rules
from weave.features.egress.state import (
    EgressClient,
    block_protected_egress_ips,
    egress_exempt_networks,
    find_egress_clients,
    find_source_routes,
    find_unrouted_clients,
    select_egress_ips,
    source_route_limit_warnings,
    vip_requests,
)
from weave.features.vip.container_route import ROUTE_CHECK_INTERVAL_S, routes_through_weave
from weave.features.vip.controller import VipController
from weave.features.vip.election import VipRequest
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.capabilities import require_capability, require_known_hosts, require_via_allowed
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.names import PeerName
from weave.net import Datapath, Endpoint
from weave.net.naming import derive_peer_mac
from weave.nft.conntrack import ConntrackCleaner, StaleEntryFilter
from weave.nft.hooks import EGRESS, EGRESS_REDIRECT
from weave.nft.managed import ADVICE, ManagedTable
from weave.nft.table import IP, Table
from weave.system.reconciler import Reconciler
from weave.system.resources import OutOfResources

log = logging.getLogger("weave.egress")

EGRESS_CONTAINER = "weave:egress"
"""The addressless endpoint that receives egress traffic from other hosts."""
_MAC_PURPOSE = "egress"

FEATURE = "egress"
"""The capability that this host advertises, and the source of its VIP requests."""
HAS_VIA = "egress-via"
"""The capability of a router that supports rules with `--via`. Its value is false with `--no-via`."""
HOST_ADDRESSES = tuple(map(unspecified_address, IP))
"""Stand for the addresses of the `--via` hosts in the request for gateways."""
TABLES = (EGRESS_REDIRECT, EGRESS)
DEBOUNCE_S = 0.02
RESYNC_S = 30.0
"""The resync interval, for changes that cause no event, such as a new host address."""
START_TIMEOUT_S = 30.0
"""How long a starting Docker container is held while it has no default route."""
START_POLL_INTERVAL_S = 0.05
"""The poll interval for that route. Docker starts the container's process about 50 ms after it has added the route."""
ATTACH_TIMEOUT_S = 60.0
"""A container that is not attached within this time after `prepare_container` is removed from the tables."""
CONFIRMATION_S = SYNC_TIMEOUT_S
"""How long a peer must be reachable before a rule that the peer has not sent counts as removed."""
MAX_RULES = 1000
BYPASS_RECHECK_S = 3.0
"""How soon a container that bypasses weave is checked again. Docker adds the default route after the attachment."""


class EgressBypassDetector:
    """Detects and caches which containers with an egress IP have a default route that bypasses weave.

    The outbound packets of such a container never pass the egress tables, and are masqueraded to the host's IP.
    """

    def __init__(self) -> None:
        self._bypass_check_cache: dict[str, tuple[bool, float]] = {}
        """Whether the container bypasses weave, and when the result expires."""

    @property
    def containers_bypassing_egress(self) -> frozenset[str]:
        """Return the containers whose default route does not use the weave interface."""
        return frozenset(container for container, (bypasses, _) in self._bypass_check_cache.items() if bypasses)

    async def detect_bypass(
        self, egress_ips: Mapping[str, IPAddress], attachments: Iterable[ContainerAttachment]
    ) -> None:
        """Check whether each container in `egress_ips` routes through weave, unless a cached result is valid."""
        now = trio.current_time()
        due = dict[str, list[ContainerAttachment]]()
        self._bypass_check_cache = {
            container: result for container, result in self._bypass_check_cache.items() if container in egress_ips
        }
        for attachment in attachments:
            if (
                attachment.container in egress_ips
                and attachment.netns
                and now >= self._bypass_check_cache.get(attachment.container, (0, -inf))[1]
            ):
                due.setdefault(attachment.container, []).append(attachment)
        for container, interfaces in due.items():
            try:
                results = [await routes_through_weave(interface, egress_ips[container]) for interface in interfaces]
            except OutOfResources:
                continue  # the previous result stays, and the lookup is still due
            self._bypass_check_cache[container] = (False, now + ROUTE_CHECK_INTERVAL_S) if any(results) else (True, now)


class EgressController:
    """Owns this peer's entries in the channel `egress`, and this host's egress tables."""

    def __init__(
        self,
        settings: Settings,
        *,
        mesh: MeshService,
        me: PeerName,
        store: Store,
        synced: InitialGossipSync,
        datapath: Datapath,
        endpoint_publisher: EndpointPublisher,
        exposure: HostExposure,
        containers: AttachmentManager,
        remote_endpoints: Callable[[], Iterable[Endpoint]],
        vips: VipController,
        presence: PresenceController,
        peers_with_nickname: Callable[[str], frozenset[PeerName]],
        gateways: VipGatewayController,
        rerouter: ContainerRerouter,
        foreign_interfaces: ForeignInterfaceTracker,
        is_state_outdated: bool,
    ) -> None:
        """`is_state_outdated` means that the state file is new or a backup."""
        self.on_selectors_changed = Hook[[Iterable[str]]]()
        """Called with the label keys that the rules select on."""
        self._is_state_file_outdated = is_state_outdated
        self._mesh = mesh
        self._local_peer = me
        self._initial_sync = synced
        self._datapath = datapath
        self._vip_controller = vips
        self._presence = presence
        self._peers_with_nickname = peers_with_nickname
        self._endpoint_publisher = endpoint_publisher
        self._host_exposure = exposure
        self._attachment_manager = containers
        self._remote_endpoints = remote_endpoints
        self._container_ranges = settings.container_ranges
        self._has_bgp = bool(settings.bgp_peers)
        self._allows_via = not settings.no_via
        self._bridge = EgressBridge(settings.bridge, datapath.bridge_mac, derive_peer_mac(_MAC_PURPOSE, me))
        self._rules = LwwMap[IPAddress, EgressRule]()
        self._replicated_rules = ReplicatedMap(mesh, me, store, RULES, self._rules, self._rules_changed)
        self._rule_cache = RuntimeEgressRuleCache(settings.socket, me, self._rules)
        self._gateways = gateways
        self._rerouter = rerouter
        self._foreign_interfaces = foreign_interfaces
        self._bypass_detector = EgressBypassDetector()
        self._egress_labelled_endpoints: set[tuple[PeerName, bytes]] = set()
        """The remote endpoints that have the egress label."""
        self._attaching_containers: dict[tuple[str, str], tuple[Endpoint, float]] = {}
        """The containers that are about to be attached, each with a deadline."""
        self._must_keep_pre_restart_tables = True
        """Whether the tables of the previous router process must stay unchanged."""
        self._desired_table_contents: EgressTableContents | None = None
        self._vip_requests: Mapping[IPAddress, VipRequest] = {}
        """The VIPs that the described tables need."""
        self._applied_table_contents: EgressTableContents | None = None
        """The content of the tables; None if there are no tables."""
        self._desired_container_ips = self._applied_container_ips = frozenset[IPAddress]()
        """The IPs of the containers that were known when the tables were described."""
        self._routed_client_ips = set[IPAddress]()
        """The containers that may have a host route."""
        self._may_have_pre_restart_routes = self._may_have_pre_restart_reroutes = False
        self._starting_containers: dict[str, tuple[ContainerAttachment, float]] = {}
        """The clients that Docker is starting, by MAC, each with a deadline. Their default route is still unknown."""
        self._create_reconcilers()
        self._inbound_restorer = InboundConnectionRestorer(self._tables, containers.attachments)
        self._subscribe_to_hooks()

    def _subscribe_to_hooks(self) -> None:
        vips = self._vip_controller
        self._host_exposure.on_bridge_addresses_published.subscribe(lambda _addresses: self._client_routes.trigger())
        self._tables.on_applied.subscribe(self._on_tables_applied)
        self._datapath.restore_table_before_snat(self._tables)
        self._gateways.on_prepared.subscribe(self.trigger_reconcile)
        self._foreign_interfaces.on_interfaces_changed.subscribe(self.trigger_reconcile)
        vips.handover.on_udp_flows_imported.subscribe(self._inbound_restorer.rescan_all_client_connections)
        self._presence.on_changed.subscribe(self.trigger_reconcile)
        vips.subscribe(self.trigger_reconcile)
        vips.on_lan_changed.subscribe(self.trigger_reconcile)
        vips.on_protected_addresses_changed.subscribe(lambda _addresses: self.trigger_reconcile())
        vips.require_nft_tables_for_vips(FEATURE, self._tables.reconciler)

    def _create_reconcilers(self) -> None:
        self._conntrack = ConntrackCleaner("egress", self._build_conntrack_filter)
        self._tables = ManagedTable(
            "egress",
            TABLES,
            self._desired_tables,
            debounce_s=DEBOUNCE_S,
            impact="egress rules are not applied on this host",
            conntrack=self._conntrack,
        )
        self._routes = Reconciler(
            "egress-routes", self._reconcile_routes, impact="containers may bypass their egress IP"
        )
        self._client_routes = Reconciler(
            "egress-client-routes",
            self._reconcile_client_routes,
            impact="this host cannot route replies to the containers of its egress IPs",
        )
        self._source_routing = Reconciler(
            "egress-source-routing",
            self._reconcile_source_routing,
            impact="egress IPs do not follow the source routing of this host",
        )
        self._compaction = Reconciler(
            "egress-compaction",
            self._compact_rule_tombstones,
            debounce_s=COMPACT_INTERVAL_S,
            impact="conflicting egress rule changes are not resolved",
        )

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for egress IPs."""
        return Component(
            name="egress",
            restore_state=self._recover_cached_rules,
            on_graceful_shutdown=self.shut_down,
            tasks=(
                self._tables.run,
                self._routes.run,
                self._client_routes.run,
                self._source_routing.run,
                self._inbound_restorer.reconciler.run,
                self._expire_provisional_rules,
                self._run_compaction_after_sync,
            ),
            gossip_handlers={RULES.channel: self._replicated_rules.receive, ENDPOINTS: self._endpoints_changed},
            on_peers_changed=lambda _reachable: self.trigger_reconcile(),
            on_containers_changed=self.trigger_reconcile,
            before_attach=self.apply_rules_before_attach,
            capabilities={FEATURE: True, HAS_VIA: self._allows_via},
            warnings=codes.EGRESS_FAULT.make_warnings_callback(self._warnings),
            virtual_servers=lambda: [
                VirtualServer("an egress IP", ip_address(row["Address"]), is_external_ip=True)
                for row in self.reports()
                if "Via" not in row
            ],
            rejected_message_counts=lambda: (
                +Counter({"malformed egress rule": self._replicated_rules.invalid_entry_count})
            ),
        )

    # --- operations ----------------------------------------------------------------------------------------------

    async def add(self, rule: EgressRule) -> EgressReport:
        """Add or change an egress rule. Wait until the egress IP has an owner, or no host is eligible."""
        if rule.via_host:
            require_capability(self._mesh.core.peers(), HAS_VIA, "--via")
        elif any(rule.egress_ip in network for network in self._container_ranges):
            raise LocalError(f"{rule.egress_ip} is in the container range; choose an unused address of the hosts' LAN")
        if self._rules.get(rule.egress_ip) is None:
            await self._check_new_rule(rule)
        if self._rules.get(rule.egress_ip) != rule or self._rule_cache.is_provisional(rule.egress_ip):
            await self._replicated_rules.put(rule.egress_ip, rule)
            log.info(
                "egress rule set",
                extra=fields(address=rule.display_name, selectors=" ".join(member.text for member in rule.selectors)),
            )
        vips = [] if rule.via_host else [rule.egress_ip]
        await self._apply_tables_or_raise(f"the egress rule for {rule.display_name}", vips or HOST_ADDRESSES)
        await self._vip_controller.wait_for_owners(vips)
        if (report := next((row for row in self.reports() if row["Address"] == str(rule.egress_ip)), None)) is None:
            raise Conflict(f"the egress rule for {rule.display_name} was removed by a concurrent command")
        report["Problems"] += duplicate_selector_warnings(rule, self._rules.live_values().values())
        report["Problems"] += vip_configuration_warnings(
            [vip for vip in self._vip_controller.vip_reports() if vip["Address"] == report["Address"]]
        )
        return report

    async def _check_new_rule(self, rule: EgressRule) -> None:
        if len(self._rules.live_values()) >= MAX_RULES:
            raise Conflict(f"limit of {MAX_RULES} egress IPs reached; remove one with `weave egress rm ADDRESS`")
        if rule.via_host:
            require_via_allowed(require_known_hosts(self._mesh.core.peers(), [rule.via_host], "--via"), HAS_VIA)
            return
        await self._vip_controller.check_address_available(rule.egress_ip)
        if self._has_bgp and not await self._vip_controller.is_on_lan(rule.egress_ip):
            raise LocalError(
                f"no host has an interface in the subnet of {rule.egress_ip}, "
                "and egress IPs are not advertised by BGP; choose an unused address of the hosts' LAN"
            )

    async def remove(self, address: IPAddress) -> None:
        """Remove an egress rule from all hosts. For a rule with `--via`, `address` is the rule's key."""
        if (rule := self._rules.get(address)) is None:
            raise NotFound(f"there is no egress rule for {address}; to list the rules, run `weave egress ls`")
        await self._replicated_rules.put(address, None)
        log.info("egress rule removed", extra=fields(address=rule.display_name))
        await self._apply_tables_or_raise(f"the removal of the egress rule for {rule.display_name}")

    def reports(self) -> list[EgressReport]:
        """Return all egress IPs with their containers."""
        if not self._is_egress_in_use:
            return []
        core = self._mesh.core
        outdated = {
            peer.name
            for peer in core.peers()
            if peer.reachable and not peer.is_self and peer.features.get(FEATURE) is not True
        }
        reports = egress_reports(
            self._rules.live_values().values(),
            self._find_egress_clients(),
            self._find_working_owner,
            core.nicknames(),
            self._local_peer,
            outdated,
            self._bypass_detector.containers_bypassing_egress,
            self._rerouter.has_default_route,
        )
        for report in reports:
            if "Via" in report:
                report["Problems"] += via_version_warnings(core.peers(), HAS_VIA, outdated)
                report["Problems"] += no_via_warnings(core.peers(), HAS_VIA, report["Via"])
        return reports

    def _find_working_owner(self, address: IPAddress) -> PeerName | None:
        rule = self._rules.get(address)
        if rule is None or not rule.via_host:
            return self._vip_controller.owner(address)
        peer = self._find_via_peer(rule.via_host)
        return peer if peer in self._presence.current.carrying else None

    def _find_via_peer(self, nickname: str) -> PeerName | None:
        """Return the host of a rule, also while it is down. A rebuilt host replaces its former identity."""
        peers = self._peers_with_nickname(nickname)
        return min(peers & self._presence.current.carrying or peers, default=None)

    async def apply_rules_before_attach(self, attachment: ContainerAttachment) -> None:
        """Add a container to the egress tables before it is attached; raise `EnvironmentFailure` if that fails."""
        endpoint = attachment_to_endpoint(attachment)
        if select_egress_ips(self._rules.live_values().values(), endpoint) is None:
            return
        self._attaching_containers[attachment.container, attachment.interface] = (
            endpoint,
            trio.current_time() + ATTACH_TIMEOUT_S,
        )
        is_new = self._endpoint_publisher.find_interface_by_mac(attachment.mac) is None
        if is_new and (attachment.network or "").startswith(DOCKER_PREFIX):
            self._starting_containers[attachment.mac] = attachment, trio.current_time() + START_TIMEOUT_S
            self._rerouter.adopt([attachment])
        await self._tables.apply()
        if self._must_keep_pre_restart_tables:
            await self._tables.nft_client.load(
                nft_commands_to_block_clients(address.ip for address in endpoint.addresses),
                "add the container to the egress tables",
                ADVICE,
            )

    def trigger_reconcile(self) -> None:
        """Reconcile the egress tables, because a container, a peer or the owner of a VIP has changed."""
        if self._is_egress_in_use:
            self._tables.trigger()

    async def shut_down(self) -> None:
        """Switch the outbound traffic of local containers to the new owners of their egress IPs, before shutdown."""
        if not any(
            client.endpoint.peer == self._local_peer and client.egress_ip for client in self._find_egress_clients()
        ):
            return
        await self._vip_controller.wait_for_shutdown()
        try:
            await self._tables.apply()
        except WeaveError as exc:
            log.warning(
                "cannot switch local containers to the new owners of their egress IPs before shutdown",
                extra=fields(reason=exc),
            )

    async def _apply_tables_or_raise(self, change: str, vips: Collection[IPAddress] = ()) -> None:
        try:
            await self._tables.apply()
            await self._gateways.prepare(vips)
            await self._tables.apply()  # requests the prepared VIPs
            await self._routes.reconcile_now()
        except WeaveError as exc:
            raise EnvironmentFailure(f"{change} is stored, but could not be applied on this host: {exc}") from exc

    # --- events --------------------------------------------------------------------------------------------------

    def _rules_changed(self, addresses: Sequence[IPAddress]) -> None:
        self._rule_cache.cache_rules(addresses)
        self._report_selector_keys()
        self._tables.trigger()
        self._compaction.trigger()

    def _endpoints_changed(self, changes: Sequence[ChannelChange]) -> None:
        for change in changes:
            if change.value is not None and LABEL.encode() in change.value:
                self._egress_labelled_endpoints.add((change.owner, change.key))
            else:
                self._egress_labelled_endpoints.discard((change.owner, change.key))
        self.trigger_reconcile()

    async def _recover_cached_rules(self) -> None:
        self._rule_cache.load_cached_rules(is_state_outdated=self._is_state_file_outdated)
        self._report_selector_keys()

    def _report_selector_keys(self) -> None:
        rules = self._rules.live_values().values()
        self.on_selectors_changed({key for rule in rules for selector in rule.selectors for key in selector.labels})

    async def _expire_provisional_rules(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Remove the rules that only a runtime copy has, once gossip has had the time to confirm them."""
        task_status.started()
        core = self._mesh.core
        while self._rule_cache.has_provisional_rules:
            reachable = core.reachable_peers()
            await trio.sleep(CONFIRMATION_S)
            if not core.is_anti_entropy_pending():
                self._rule_cache.remove_unconfirmed_rules(reachable & core.reachable_peers())
                self._tables.trigger()
                self._compaction.trigger()

    async def _compact_rule_tombstones(self) -> None:
        if (
            not self._rule_cache.has_provisional_rules
        ):  # a stored rule must outlast a provisional rule that supersedes it
            await self._replicated_rules.compact()

    async def _run_compaction_after_sync(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await self._initial_sync.wait()
        self.trigger_reconcile()
        await self._compaction.run()

    # --- reconciliation ------------------------------------------------------------------------------------------

    def _desired_tables(self) -> list[Table] | None:
        self._must_keep_pre_restart_tables = (
            self._must_keep_pre_restart_tables
            and not self._initial_sync.is_finished()
            and all(self._tables.nft_client.table_schema(table) for table in TABLES)
        )
        loaded_ips = self._read_kernel_egress_ips()
        if loaded_ips and self._applied_table_contents is None:
            self._may_have_pre_restart_routes = self._may_have_pre_restart_reroutes = True
        all_clients = self._find_egress_clients() if self._is_egress_in_use else []
        self._vip_requests = vip_requests(self._rules.live_values().values(), all_clients, self._local_peer)
        self._desired_table_contents = (
            self._build_table_contents(all_clients) if all_clients or self._rules.live_values() else None
        )
        self._desired_container_ips = self._container_ips() if self._is_egress_in_use or loaded_ips else frozenset()
        if self._must_keep_pre_restart_tables:
            self._request_vips()
            return None
        self._conntrack.record_removed_rules(loaded_ips)
        if self._applied_table_contents is not None:
            self._conntrack.record_removed_rules(self._applied_table_contents.gateway_mac_by_client)
        return [] if self._desired_table_contents is None else egress_tables(self._desired_table_contents, self._bridge)

    def _on_tables_applied(self) -> None:
        before = self._applied_table_contents
        self._applied_table_contents = self._desired_table_contents
        self._applied_container_ips = self._desired_container_ips
        attaching = {
            address.ip for endpoint, _ in self._attaching_containers.values() for address in endpoint.addresses
        }
        self._inbound_restorer.set_table_contents(self._applied_table_contents or EgressTableContents(), attaching)
        if self._applied_table_contents is not None:
            self._endpoint_publisher.announce(Endpoint(self._bridge.egress_mac, (), EGRESS_CONTAINER, "", None))
            self._tables.reconciler.trigger_at(trio.current_time() + RESYNC_S)
        elif before is not None:
            self._endpoint_publisher.withdraw(self._bridge.egress_mac, EGRESS_CONTAINER, "")
        self._request_vips()  # only now, so that no host owns an egress IP without the tables
        self._client_routes.trigger()
        self._routes.trigger()
        self._source_routing.trigger()

    def _request_vips(self) -> None:
        has_via_rule = any(rule.via_host for rule in self._rules.live_values().values())
        self._gateways.request(GatewayUser.EGRESS_HOSTS, dict.fromkeys(HOST_ADDRESSES if has_via_rule else (), ()))
        self._gateways.request(GatewayUser.EGRESS, dict.fromkeys(self._vip_requests, ()))
        self._vip_controller.request_vips(
            FEATURE, {vip: request for vip, request in self._vip_requests.items() if self._gateways.is_prepared(vip)}
        )

    def _build_table_contents(self, all_clients: Collection[EgressClient]) -> EgressTableContents:
        owned = self._vip_controller.owned_vips() | self._vip_controller.vips_kept_at_shutdown
        via_peers = {host: self._find_via_peer(host) for host in {client.via_host for client in all_clients} if host}

        def gateway(client: EgressClient) -> str:
            # The owner's kernel keeps forwarding while its router restarts. A former owner drops the packets.
            owner = None if client.egress_ip is None else self._vip_controller.last_owner(client.egress_ip)
            return derive_peer_mac(_MAC_PURPOSE, via_peers.get(client.via_host, owner) or self._local_peer)

        all_clients = block_protected_egress_ips(all_clients, self._vip_controller.protected_addresses)
        return EgressTableContents(
            gateway_mac_by_client={
                client.address.ip: gateway(client)
                for client in all_clients
                if client.endpoint.peer in (None, self._local_peer)
            },
            snat_ip_by_client={
                client.address.ip: client.egress_ip
                for client in all_clients
                if client.egress_ip is not None and client.egress_ip in owned
            },
            egress_ip_by_client={client.address.ip: client.egress_ip for client in all_clients},
            exempt_networks=self._find_exempt_networks(),
            source_routes=find_source_routes(self._vip_requests, self._vip_controller.lan),
            ips_exempt_from_hold=self._find_ips_exempt_from_hold(),
            masqueraded_clients=frozenset(
                client.address.ip
                for client in all_clients
                if self._allows_via and via_peers.get(client.via_host) == self._local_peer
            ),
        )

    def _find_exempt_networks(self) -> frozenset[IPNetwork]:
        core = self._mesh.core
        return egress_exempt_networks(
            self._container_ranges,
            [*self._endpoint_publisher.local_endpoints(), *self._remote_endpoints()],
            {*self._datapath.host_addresses(), *self._vip_controller.requested_vips()},
            core.peers(),
            core.connections(),
        )

    def _read_kernel_egress_ips(self) -> set[IPAddress]:
        """Return the egress IPs and the masqueraded clients in the kernel's tables, which may predate a restart."""
        return {
            ip_address(key)
            for version in IP
            for set_name in ("egress_ips", "masqueraded")
            for key in self._tables.nft_client.element_keys(EGRESS, f"{set_name}{version}")
        }

    def _build_conntrack_filter(self, former_ips: frozenset[IPAddress]) -> StaleEntryFilter | None:
        state = self._applied_table_contents or EgressTableContents()
        if not state.egress_ip_by_client and not former_ips:
            return None
        if self._applied_table_contents is None:
            state = EgressTableContents(exempt_networks=self._find_exempt_networks())
        vips = (
            self._vip_controller.owned_vips().difference(former_ips).union(self._vip_controller.requested_vips())
        )  # adopted VIPs are requested late
        return StaleEntryFilter(
            build_stale_conntrack_filter(
                state, former_ips, vips.difference(self._vip_requests), self._applied_container_ips
            ),
            former_ips.union(state.egress_ip_by_client, filter(None, state.egress_ip_by_client.values())),
        )

    async def _reconcile_source_routing(self) -> None:
        if (
            not self._must_keep_pre_restart_tables and self._applied_table_contents == self._desired_table_contents
        ):  # otherwise the next load triggers another pass
            sync_source_routing_rules(
                self._applied_table_contents.source_routes if self._applied_table_contents else (), self._bridge.name
            )

    async def _reconcile_client_routes(self) -> None:
        """Route replies to each container that this host SNATs, if the bridge has no address in its subnet."""
        if self._must_keep_pre_restart_tables:
            return
        if self._may_have_pre_restart_routes:
            self._routed_client_ips |= await trio.to_thread.run_sync(read_host_routes, self._datapath.bridge_index)
            self._may_have_pre_restart_routes = False
        snat_ips = (self._applied_table_contents or EgressTableContents()).translated_clients
        clients = (
            [client for client in self._find_egress_clients() if client.address.ip in snat_ips] if snat_ips else []
        )
        self._gateways.set_routed_subnets(frozenset(client.address.network for client in clients))
        unrouted = find_unrouted_clients(
            clients, snat_ips, self._host_exposure.bridge_subnets, self._vip_controller.protected_addresses
        )
        desired = {address.ip for address in unrouted}
        self._routed_client_ips |= desired
        if self._routed_client_ips:
            sync_client_routes(self._datapath.bridge_index, desired, self._routed_client_ips - desired)
        self._routed_client_ips = desired

    async def _reconcile_routes(self) -> None:
        """Reroute the local clients whose default route uses another bridge, and detect those that bypass weave."""
        if self._must_keep_pre_restart_tables:
            return
        state = self._applied_table_contents or EgressTableContents()
        attachments = self._attachment_manager.attachments()
        clients = [
            attachment
            for attachment in attachments
            if any(address.ip in state.gateway_mac_by_client for address in attachment.addresses)
        ]
        if self._may_have_pre_restart_reroutes:
            self._may_have_pre_restart_reroutes = False
            self._rerouter.adopt(attachments)
        try:
            await self._rerouter.sync(
                (client for client in clients if any(address.version == 4 for address in client.addresses)),
                state.exempt_networks,
            )
        finally:
            self._release_started_containers(attachments)
        rerouted = self._rerouter.rerouted_containers
        egress_ips = {
            client.container: egress_ip if egress_ip.version == address.version else EXTERNAL_ADDRESS
            for client in clients
            for address in client.addresses
            if (egress_ip := state.egress_ip_by_client.get(address.ip)) is not None
            and not (address.version == 4 and client.container in rerouted)
        }
        await self._bypass_detector.detect_bypass(egress_ips, clients)
        if self._bypass_detector.containers_bypassing_egress:
            self._routes.trigger_at(trio.current_time() + BYPASS_RECHECK_S)

    def _release_started_containers(self, attachments: Iterable[ContainerAttachment]) -> None:
        """End the hold of each container that is rerouted, needs no rerouting, or runs without a default route."""
        now = trio.current_time()
        by_mac = {attachment.mac: attachment for attachment in attachments}
        for mac, (planned, deadline) in list(self._starting_containers.items()):
            attached = by_mac.get(mac)
            # The driver replaces the path of the namespace once the container's process runs.
            has_started = attached is not None and (
                self._rerouter.has_default_route(attached.container) or attached.netns != planned.netns
            )
            if has_started or now >= deadline:
                del self._starting_containers[mac]
                self._tables.trigger()
        if self._starting_containers:
            self._routes.trigger_at(now + START_POLL_INTERVAL_S)

    def _find_ips_exempt_from_hold(self) -> frozenset[IPAddress] | None:
        starting = {attachment.container for attachment, _ in self._starting_containers.values()}
        if not starting:
            return None
        attachments = self._attachment_manager.attachments()  # a provisional id may have been replaced
        starting |= {attachment.container for attachment in attachments if attachment.mac in self._starting_containers}
        others = (interface for interface in self._foreign_interfaces.interfaces if interface.container not in starting)
        return frozenset(address for interface in others for address in interface.addresses)

    def _container_ips(self) -> frozenset[IPAddress]:
        endpoints = [*self._endpoint_publisher.local_endpoints(), *self._remote_endpoints()]
        return frozenset(address.ip for endpoint in endpoints for address in endpoint.addresses)

    def _find_egress_clients(self) -> list[EgressClient]:
        """Return the containers on all hosts that must use an egress IP, including those being attached here."""
        local = self._endpoint_publisher.local_endpoints()
        now = trio.current_time()
        attached = {(endpoint.container, endpoint.interface) for endpoint in local}
        self._attaching_containers = {
            key: pending
            for key, pending in self._attaching_containers.items()
            if key not in attached and now < pending[1]
        }
        return find_egress_clients(
            self._rules.live_values().values(),
            [*local, *(endpoint for endpoint, _ in self._attaching_containers.values()), *self._remote_endpoints()],
        )

    @property
    def _is_egress_in_use(self) -> bool:
        """Return whether any egress rule, egress label or egress table may exist, so that a reconcile is needed."""
        return bool(
            self._must_keep_pre_restart_tables
            or self._desired_table_contents
            or self._applied_table_contents
            or self._attaching_containers
            or self._egress_labelled_endpoints
            or self._rules.all_keys()
            or self._endpoint_publisher.has_endpoint_with_label(LABEL)
        )

    def _warnings(self) -> Iterable[str]:
        for report in self.reports():
            if report["Holder"] or "Via" in report:  # the VIP controller warns of an egress IP without an owner
                yield from (f"{egress_rule_label(report)}: {problem}" for problem in report["Problems"])
        yield from source_route_limit_warnings(self._vip_requests, self._vip_controller.lan)
