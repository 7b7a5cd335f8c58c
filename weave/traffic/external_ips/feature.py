"""Register the DNAT of external IPs with the router."""

from weave.controllers.component import Feature
from weave.controllers.router_core import RouterCore
from weave.traffic.external_ips.dnat import DnatController
from weave.traffic.external_ips.reply_routes import ReplyRouteController
from weave.traffic.vip.feature import VipFeature


def build(core: RouterCore, vips: VipFeature) -> Feature[DnatController]:
    """Build the DNAT controller, to which services and LoadBalancer services pass their backend pools."""
    settings = core.settings
    reply_routes = ReplyRouteController(settings.bridge, [peer.address for peer in settings.bgp_peers])
    dnat = DnatController(
        settings.container_ranges,
        settings.bridge,
        core.presence,
        vips.controller,
        core.retained_endpoints,
        core.containers.attachments,
        on_vips_changed=reply_routes.set_vips,
    )
    # Otherwise the replies of backends are masqueraded.
    core.datapath.restore_table_before_snat(dnat.return_path_nft_tables)
    core.presence.on_changed.subscribe(dnat.containers_changed)
    core.exposure.on_bridge_addresses_published.subscribe(dnat.set_bridge_addresses)
    core.foreign_interfaces.on_runtime_bridges_changed.subscribe(dnat.set_runtime_bridges)
    for source in ("services", "kubernetes"):
        vips.controller.require_nft_tables_for_vips(source, dnat.reconciler)
    return Feature(name="DNAT", controller=dnat, parts=(dnat.component, reply_routes.component))
