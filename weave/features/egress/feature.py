"""Register egress IPs with the router."""

from dataclasses import replace

from weave.controllers.component import Component
from weave.controllers.router_core import RouterCore
from weave.features.egress import routes
from weave.features.egress.controller import EGRESS_CONTAINER, EgressController
from weave.features.egress.reroute import ContainerRerouter
from weave.features.hosts.controller import HostAddressController
from weave.features.vip.feature import VipFeature


def build(core: RouterCore, vips: VipFeature, hosts: HostAddressController) -> Component:
    """Build the egress controller, which requests its egress IPs from `vips`."""
    core.address_manager.reserve_owner_id(EGRESS_CONTAINER, "is the egress gateway; use `weave egress`")
    egress = EgressController(
        core.settings,
        mesh=core.mesh,
        me=core.local_peer,
        store=core.state_store,
        synced=core.synced,
        datapath=core.datapath,
        endpoint_publisher=core.endpoint_publisher,
        exposure=core.exposure,
        containers=core.containers,
        remote_endpoints=core.link_manager.endpoints,
        vips=vips.controller,
        presence=core.presence,
        peers_with_nickname=hosts.peers_with_nickname,
        gateways=core.vip_gateways,
        rerouter=ContainerRerouter(core.address_manager.ensure_bridge_ip),
        foreign_interfaces=core.foreign_interfaces,
        is_state_outdated=core.state.origin.is_outdated,
    )
    egress.on_selectors_changed.subscribe(lambda keys: core.selector_keys.set_feature_keys("egress", keys))
    return replace(
        egress.component, api_operations=routes.api_operations(egress), report_rows=lambda: {"Egress": egress.reports()}
    )
