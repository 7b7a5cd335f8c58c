"""The API operation by which the Kubernetes agent syncs the LoadBalancer services."""

from functools import partial

from weave.api.server.operations import ApiCall, Operation
from weave.api.server.replies import ApiReply
from weave.features.traffic.load_balancers.controller import LoadBalancerServiceTracker


async def _update_load_balancers(controller: LoadBalancerServiceTracker, call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await controller.update_services(call.body))


def api_operations(controller: LoadBalancerServiceTracker) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (
        Operation(
            "POST",
            "/load-balancers",
            "Sync the LoadBalancer services",
            partial(_update_load_balancers, controller),
            "`complete`: the router has all services; `held`: the VIPs that this host owns; `vacant`: why other "
            "VIPs have no owner",
            openapi_tag="services",
            takes_raw_body=True,
        ),
    )
