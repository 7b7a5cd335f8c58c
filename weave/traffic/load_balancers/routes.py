"""The API operation by which the Kubernetes agent syncs the LoadBalancer services."""

from weave.api.server.operations import ApiCall, OperationTable
from weave.api.server.replies import ApiReply
from weave.traffic.load_balancers.controller import LoadBalancerServiceTracker

_api = OperationTable[LoadBalancerServiceTracker]("services")


@_api.route(
    "POST",
    "/load-balancers",
    "Sync the LoadBalancer services",
    "`complete`: the router has all services; `held`: the VIPs that this host owns; `vacant`: why other "
    "VIPs have no owner",
    takes_raw_body=True,
)
async def _update_load_balancers(controller: LoadBalancerServiceTracker, call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await controller.update_services(call.body))


api_operations = _api.bind
