"""Register the policy guard with the router."""

from weave.controllers.component import Feature, Stage
from weave.controllers.router_core import RouterCore
from weave.features.policy.policy_guard import routes
from weave.features.policy.policy_guard.controller import PolicyFailClosedGuard


def build(core: RouterCore) -> Feature[PolicyFailClosedGuard]:
    """Build the guard, which must block the containers before the router recovers them."""
    dns = core.networks.dns_interceptor
    guard = PolicyFailClosedGuard(core.settings.database_path, core.foreign_interfaces, dns.sync_resolver_blocks)
    dns.select_dns_denied.subscribe(guard.select_dns_denied)
    return Feature(
        name="policy guard",
        stage=Stage.BEFORE_CONTAINERS,
        controller=guard,
        parts=(guard.component,),
        api_operations=routes.api_operations(guard),
    )
