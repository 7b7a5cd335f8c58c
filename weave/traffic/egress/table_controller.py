"""Keep this host's egress tables loaded, and request the egress IPs as VIPs once the tables are in the kernel.

The tables stay in the kernel when the router stops, and a restarted router leaves them unchanged until it has synced.

A container that starts while the owner's router restarts has no egress until that router is back. If an egress IP is
removed during that restart, the owner answers ARP for the IP for up to 15 s after the restart.
"""

from collections.abc import Callable, Collection, Mapping, Sequence

import trio

from weave.api.control import ContainerAttachment
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.networks.firewall.vip_gateways import GatewayUser, VipGatewayController
from weave.controllers.synced import InitialGossipSync
from weave.hooks import Hook
from weave.model.addresses import IPAddress, ip_address, unspecified_address
from weave.net.model import Endpoint
from weave.nft.conntrack import ConntrackCleaner, StaleEntryFilter
from weave.nft.hooks import EGRESS, EGRESS_REDIRECT
from weave.nft.managed import ADVICE, ManagedTable
from weave.nft.table import IP, Table
from weave.traffic.egress.clients import EgressClientTracker
from weave.traffic.egress.inbound import InboundConnectionRestorer
from weave.traffic.egress.planner import EgressPlanner
from weave.traffic.egress.rule_store import EgressRuleStore
from weave.traffic.egress.ruleset import (
    EgressTableContents,
    build_stale_conntrack_filter,
    egress_tables,
    nft_commands_to_block_clients,
)
from weave.traffic.egress.state import vip_requests
from weave.traffic.vip.controller import VipController
from weave.traffic.vip.core.election import VipRequest

EGRESS_CONTAINER = "weave:egress"
"""The addressless endpoint that receives egress traffic from other hosts."""
REQUEST_SOURCE = "egress"
"""The source of the VIP requests for egress IPs."""
HOST_ADDRESSES = tuple(map(unspecified_address, IP))
"""Stand for the addresses of the `--via` hosts in the request for gateways."""
TABLES = (EGRESS_REDIRECT, EGRESS)
DEBOUNCE_S = 0.02
RESYNC_S = 30.0
"""The resync interval, for changes that cause no event, such as a new host address."""


class EgressTableController:
    """Owns this host's egress tables, and their conntrack entries."""

    def __init__(
        self,
        *,
        rules: EgressRuleStore,
        clients: EgressClientTracker,
        planner: EgressPlanner,
        synced: InitialGossipSync,
        endpoint_publisher: EndpointPublisher,
        vips: VipController,
        gateways: VipGatewayController,
        attachments: Callable[[], Sequence[ContainerAttachment]],
    ) -> None:
        self._rules = rules
        self._clients = clients
        self._planner = planner
        self._bridge = planner.bridge
        self._initial_sync = synced
        self._endpoint_publisher = endpoint_publisher
        self._vips = vips
        self._gateways = gateways
        self.on_pre_restart_tables_found = Hook[[]]()
        """Called if the previous router process has left tables, and so may have left routes."""
        self.must_keep_pre_restart_tables = True
        """Whether the tables of the previous router process must stay unchanged."""
        self.desired_contents: EgressTableContents | None = None
        self.applied_contents: EgressTableContents | None = None
        """The content of the tables; None if there are no tables."""
        self.vip_requests: Mapping[IPAddress, VipRequest] = {}
        """The VIPs that the described tables need."""
        self._desired_container_ips = self._applied_container_ips = frozenset[IPAddress]()
        """The IPs of the containers that were known when the tables were described."""
        self._conntrack = ConntrackCleaner("egress", self._build_conntrack_filter)
        self.managed = ManagedTable(
            "egress",
            TABLES,
            self._desired_tables,
            debounce_s=DEBOUNCE_S,
            impact="egress rules are not applied on this host",
            conntrack=self._conntrack,
        )
        self.inbound_restorer = InboundConnectionRestorer(self.managed, attachments)
        self.managed.on_applied.subscribe(self._on_tables_applied)
        rules.on_changed.subscribe(self.managed.trigger)
        clients.on_hold_released.subscribe(self.managed.trigger)
        clients.on_changed.subscribe(self.trigger_reconcile)
        gateways.on_prepared.subscribe(self.trigger_reconcile)
        vips.handover.on_udp_flows_imported.subscribe(self.inbound_restorer.rescan_all_client_connections)
        vips.subscribe(self.trigger_reconcile)
        vips.on_lan_changed.subscribe(self.trigger_reconcile)
        vips.on_protected_addresses_changed.subscribe(lambda _addresses: self.trigger_reconcile())
        vips.require_nft_tables_for_vips(REQUEST_SOURCE, self.managed.reconciler)

    @property
    def is_egress_in_use(self) -> bool:
        """Return whether any egress rule, egress label or egress table may exist, so that a reconcile is needed."""
        return bool(
            self.must_keep_pre_restart_tables
            or self.desired_contents
            or self.applied_contents
            or self._clients.may_have_clients
        )

    def trigger_reconcile(self) -> None:
        """Reconcile the egress tables, because a container, a peer or the owner of a VIP has changed."""
        if self.is_egress_in_use:
            self.managed.trigger()

    async def apply_with_gateways(self, vips: Collection[IPAddress]) -> None:
        """Load the tables, and request these VIPs once this host has their gateways."""
        await self.managed.apply()
        await self._gateways.prepare(vips)
        await self.managed.apply()  # requests the prepared VIPs

    async def apply_for_new_client(self, endpoint: Endpoint) -> None:
        """Load the tables. If they must stay as the previous router process left them, block the client in them."""
        await self.managed.apply()
        if self.must_keep_pre_restart_tables:
            await self.managed.nft_client.load(
                nft_commands_to_block_clients(address.ip for address in endpoint.addresses),
                "add the container to the egress tables",
                ADVICE,
            )

    def _desired_tables(self) -> list[Table] | None:
        self.must_keep_pre_restart_tables = (
            self.must_keep_pre_restart_tables
            and not self._initial_sync.is_finished()
            and all(self.managed.nft_client.table_schema(table) for table in TABLES)
        )
        loaded_ips = self._read_kernel_egress_ips()
        if loaded_ips and self.applied_contents is None:
            self.on_pre_restart_tables_found()
        all_clients = self._clients.find_clients() if self.is_egress_in_use else []
        self.vip_requests = vip_requests(self._rules.all_rules(), all_clients, self._planner.local_peer)
        self.desired_contents = (
            self._planner.build_table_contents(all_clients, self.vip_requests)
            if all_clients or self._rules.all_rules()
            else None
        )
        self._desired_container_ips = (
            self._clients.container_ips() if self.is_egress_in_use or loaded_ips else frozenset()
        )
        if self.must_keep_pre_restart_tables:
            self._request_vips()
            return None
        self._conntrack.record_removed_rules(loaded_ips)
        if self.applied_contents is not None:
            self._conntrack.record_removed_rules(self.applied_contents.gateway_mac_by_client)
        return [] if self.desired_contents is None else egress_tables(self.desired_contents, self._bridge)

    def _on_tables_applied(self) -> None:
        before = self.applied_contents
        self.applied_contents = self.desired_contents
        self._applied_container_ips = self._desired_container_ips
        attaching = self._clients.attaching_ips()
        self.inbound_restorer.set_table_contents(self.applied_contents or EgressTableContents(), attaching)
        if self.applied_contents is not None:
            self._endpoint_publisher.announce(Endpoint(self._bridge.egress_mac, (), EGRESS_CONTAINER, "", None))
            self.managed.reconciler.trigger_at(trio.current_time() + RESYNC_S)
        elif before is not None:
            self._endpoint_publisher.withdraw(self._bridge.egress_mac, EGRESS_CONTAINER, "")
        self._request_vips()  # only now, so that no host owns an egress IP without the tables

    def _request_vips(self) -> None:
        has_via_rule = any(rule.via_host for rule in self._rules.all_rules())
        self._gateways.request(GatewayUser.EGRESS_HOSTS, dict.fromkeys(HOST_ADDRESSES if has_via_rule else (), ()))
        self._gateways.request(GatewayUser.EGRESS, dict.fromkeys(self.vip_requests, ()))
        self._vips.request_vips(
            REQUEST_SOURCE,
            {vip: request for vip, request in self.vip_requests.items() if self._gateways.is_prepared(vip)},
        )

    def _read_kernel_egress_ips(self) -> set[IPAddress]:
        """Return the egress IPs and the masqueraded clients in the kernel's tables, which may predate a restart."""
        return {
            ip_address(key)
            for version in IP
            for set_name in ("egress_ips", "masqueraded")
            for key in self.managed.nft_client.element_keys(EGRESS, f"{set_name}{version}")
        }

    def _build_conntrack_filter(self, former_ips: frozenset[IPAddress]) -> StaleEntryFilter | None:
        state = self.applied_contents or EgressTableContents()
        if not state.egress_ip_by_client and not former_ips:
            return None
        if self.applied_contents is None:
            state = EgressTableContents(exempt_networks=self._planner.find_exempt_networks())
        vips = (
            self._vips.owned_vips().difference(former_ips).union(self._vips.requested_vips())
        )  # adopted VIPs are requested late
        return StaleEntryFilter(
            build_stale_conntrack_filter(
                state, former_ips, vips.difference(self.vip_requests), self._applied_container_ips
            ),
            former_ips.union(state.egress_ip_by_client, filter(None, state.egress_ip_by_client.values())),
        )
