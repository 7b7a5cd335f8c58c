"""Build the VIP feature: the election, the DNAT tables, and the Kubernetes LoadBalancer services."""

import os
from collections.abc import Collection, Mapping

from weave.addresses import IPAddress, is_address, parse_address
from weave.controllers.component import Feature
from weave.controllers.router_core import RouterCore
from weave.features.vip import routes
from weave.features.vip.controller import VipController, poll_until
from weave.features.vip.dnat import DnatController
from weave.features.vip.drain import HostDrainController
from weave.features.vip.load_balancers import LoadBalancerServiceTracker
from weave.features.vip.reply_routes import ReplyRouteController
from weave.features.vip.reverse_path import RpFilterRuleController


class VipFeature:
    """Owns the controllers for the VIP election, DNAT, host drain and Kubernetes LoadBalancer services.

    The features for services and egress IPs request their VIPs from the attribute `controller`.
    """

    def __init__(self, core: RouterCore) -> None:
        settings, mesh, me = core.settings, core.mesh, core.local_peer
        self.controller = VipController(settings, mesh, me, core.exposure, core.synced)
        reply_routes = ReplyRouteController(settings.bridge, [peer.address for peer in settings.bgp_peers])
        self.dnat = DnatController(
            settings.container_ranges,
            settings.bridge,
            mesh,
            me,
            self.controller,
            lambda: [*core.endpoint_publisher.local_endpoints(), *core.link_manager.endpoints()],
            core.containers.attachments,
            on_vips_changed=reply_routes.set_vips,
        )
        # Otherwise the replies of backends are masqueraded.
        core.datapath.restore_table_before_snat(self.dnat.return_path_nft_tables)
        self.load_balancers = LoadBalancerServiceTracker(
            core.state_store,
            self.controller,
            self.dnat,
            settings.nickname,
            lambda: {**mesh.core.nicknames(), me: settings.nickname},
        )
        for source in ("services", "kubernetes"):
            self.controller.require_nft_tables_for_vips(source, self.dnat.reconciler)
        self.drain = HostDrainController(core.mirrored_store, self.controller, settings.nickname)
        self.components = (
            self.drain.component,
            self.controller.handover.component,
            self.controller.component,
            self.dnat.component,
            reply_routes.component,
            RpFilterRuleController(settings.bridge, settings.container_ranges, self.controller).component,
            self.load_balancers.component,
        )

    def prepare_stop(self, is_restart: bool) -> None:
        """Choose the VIPs that stay on this host after the shutdown. All others are handed over.

        The VIPs of LoadBalancer services always stay, because Kubernetes starts the router again.
        """
        self.controller.keep_vips_at_shutdown(
            self.controller.requested_vips() if is_restart else self.load_balancers.vips
        )

    def protect_addresses(self, users: Mapping[IPAddress, str]) -> None:
        """Keep VIPs off these addresses, and off the API server's address if the router runs in a pod."""
        api_server = os.environ.get("KUBERNETES_SERVICE_HOST", "")
        if is_address(api_server):
            users = {parse_address(api_server): "the Kubernetes API server", **users}
        self.controller.set_protected_addresses(users)

    def advertised_vips(self, local_containers: Collection[IPAddress]) -> frozenset[IPAddress]:
        """Return the VIPs to advertise by BGP: VIPs that have a local backend and no eligible owner."""
        return self.controller.bgp_eligible_vips() & self._vips_with_local_backend(local_containers)

    def draining_vips(self, local_containers: Collection[IPAddress]) -> frozenset[IPAddress]:
        """Return the VIPs that have a local backend while this host is drained, and so is not eligible for them."""
        return self._vips_with_local_backend(local_containers) if self.drain.is_drained else frozenset()

    def _vips_with_local_backend(self, local_containers: Collection[IPAddress]) -> frozenset[IPAddress]:
        return self.load_balancers.vips_with_local_pod | self.dnat.vips_with_backend(local_containers)

    async def wait_until_ready(self) -> None:
        """Wait until `advertised_vips` reflects all currently requested VIPs."""
        await self.controller.wait_until_claims_published()
        await poll_until(self.dnat.are_rules_up_to_date)


def build(core: RouterCore) -> Feature[VipFeature]:
    """Build the VIP election, external IPs and `weave drain`."""
    vips = VipFeature(core)
    return Feature(
        name="VIPs",
        controller=vips,
        parts=vips.components,
        api_operations=routes.api_operations(vips.load_balancers, vips.drain),
        report_rows=lambda: {"Outside": vips.controller.vip_reports(), "Drained": vips.controller.drained_hosts()},
        prepare_stop=vips.prepare_stop,
    )
