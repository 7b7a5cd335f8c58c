"""Register the LoadBalancer services of Kubernetes with the router."""

from weave.controllers.component import Feature
from weave.controllers.router_core import RouterCore
from weave.traffic.external_ips.dnat import DnatController
from weave.traffic.load_balancers import routes
from weave.traffic.load_balancers.controller import LoadBalancerServiceTracker
from weave.traffic.vip.feature import VipFeature


def build(core: RouterCore, vips: VipFeature, dnat: DnatController) -> Feature[LoadBalancerServiceTracker]:
    """Build the tracker of LoadBalancer services, which requests their VIPs from `vips`."""
    nickname = core.settings.nickname
    tracker = LoadBalancerServiceTracker(
        core.state_store,
        vips.controller,
        dnat,
        core.presence,
        nickname,
        lambda: {**core.mesh.core.nicknames(), core.local_peer: nickname},
    )
    return Feature(
        name="LoadBalancer services",
        controller=tracker,
        parts=(tracker.component,),
        api_operations=routes.api_operations(tracker),
        # Kubernetes starts the router again, so every stop is a restart.
        prepare_stop=lambda _is_restart: vips.controller.keep_vips_at_shutdown(tracker.vips),
    )
