"""Register the flow cache with the router."""

from weave.controllers.component import Feature, Stage
from weave.controllers.router_core import RouterCore
from weave.features.flows.cache.controller import FlowCacheController


def build(core: RouterCore) -> Feature[FlowCacheController]:
    """Build the controller of the flow cache."""
    cache = FlowCacheController(core.datapath.ports, core.settings.vxlan_port, enabled=core.settings.flow_cache)
    return Feature(
        name="flow cache",
        stage=Stage.AFTER_LINKS,
        controller=cache,
        parts=(cache.component,),
        report_rows=lambda: {"FlowCache": cache.report()},
    )
