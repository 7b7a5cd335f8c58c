"""Keep the host's routes to its egress clients, and its source routing rules, in sync with the egress tables."""

import trio

from weave.controllers.containers.ips.exposure import HostExposure
from weave.controllers.networks.firewall.vip_gateways import VipGatewayController
from weave.model.addresses import IPAddress
from weave.net.datapath import Datapath
from weave.system.reconciler import Reconciler
from weave.traffic.egress.client_routes import read_host_routes, sync_client_routes
from weave.traffic.egress.clients import EgressClientTracker
from weave.traffic.egress.ruleset import EgressTableContents
from weave.traffic.egress.source_routing import sync_source_routing_rules
from weave.traffic.egress.state import find_unrouted_clients
from weave.traffic.egress.table_controller import EgressTableController
from weave.traffic.vip.controller import VipController


class HostRoutingController:
    """Reconciles `client_routes` and `source_routing` after each load of the tables."""

    def __init__(
        self,
        bridge: str,
        *,
        tables: EgressTableController,
        clients: EgressClientTracker,
        datapath: Datapath,
        exposure: HostExposure,
        vips: VipController,
        gateways: VipGatewayController,
    ) -> None:
        self._bridge = bridge
        self._tables = tables
        self._clients = clients
        self._datapath = datapath
        self._host_exposure = exposure
        self._vips = vips
        self._gateways = gateways
        self._routed_client_ips = set[IPAddress]()
        """The containers that may have a host route."""
        self._may_have_pre_restart_routes = False
        self.client_routes = Reconciler(
            "egress-client-routes",
            self._reconcile_client_routes,
            impact="this host cannot route replies to the containers of its egress IPs",
        )
        self.source_routing = Reconciler(
            "egress-source-routing",
            self._reconcile_source_routing,
            impact="egress IPs do not follow the source routing of this host",
        )
        tables.on_pre_restart_tables_found.subscribe(self._expect_pre_restart_routes)
        tables.managed.on_applied.subscribe(self.client_routes.trigger, self.source_routing.trigger)
        exposure.on_bridge_addresses_published.subscribe(lambda _addresses: self.client_routes.trigger())

    def _expect_pre_restart_routes(self) -> None:
        self._may_have_pre_restart_routes = True

    async def _reconcile_source_routing(self) -> None:
        if (
            not self._tables.must_keep_pre_restart_tables
            and self._tables.applied_contents == self._tables.desired_contents
        ):  # otherwise the next load triggers another pass
            sync_source_routing_rules(
                self._tables.applied_contents.source_routes if self._tables.applied_contents else (), self._bridge
            )

    async def _reconcile_client_routes(self) -> None:
        """Route replies to each container that this host SNATs, if the bridge has no address in its subnet."""
        if self._tables.must_keep_pre_restart_tables:
            return
        if self._may_have_pre_restart_routes:
            self._routed_client_ips |= await trio.to_thread.run_sync(read_host_routes, self._datapath.bridge_index)
            self._may_have_pre_restart_routes = False
        snat_ips = (self._tables.applied_contents or EgressTableContents()).translated_clients
        clients = (
            [client for client in self._clients.find_clients() if client.address.ip in snat_ips] if snat_ips else []
        )
        self._gateways.set_routed_subnets(frozenset(client.address.network for client in clients))
        unrouted = find_unrouted_clients(
            clients, snat_ips, self._host_exposure.bridge_subnets, self._vips.protected_addresses
        )
        desired = {address.ip for address in unrouted}
        self._routed_client_ips |= desired
        if self._routed_client_ips:
            sync_client_routes(self._datapath.bridge_index, desired, self._routed_client_ips - desired)
        self._routed_client_ips = desired
