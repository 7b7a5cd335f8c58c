"""The API operations that drain or cordon this host."""

from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import ApiReply
from weave.api.traffic.vip import VipOwnerPolicy, parse_owner_policy
from weave.traffic.vip.drain import HostDrainController

OWNER_FIELDS = (
    ArgumentSpec("prefer_hosts", ArgumentType.TEXTS, "The nicknames of the preferred owners of the VIP.", ("h1",)),
    ArgumentSpec("exclude_hosts", ArgumentType.TEXTS, "The nicknames of hosts that must not own the VIP.", ("h3",)),
)
"""The fields that services and egress rules share."""
_api = OperationTable[HostDrainController]("services")


def read_owner_policy(call: ApiCall) -> VipOwnerPolicy:
    """Parse the preferred and excluded VIP owners (`OWNER_FIELDS`) of an API request."""
    return parse_owner_policy(call.list_argument("prefer_hosts"), call.list_argument("exclude_hosts"))


@_api.route(
    "GET",
    "/drain",
    "Count the connections of this drained host",
    "`Drained`, and the `Connections` that still depend on this host",
)
async def _drain_report(drain: HostDrainController, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await drain.report())


@_api.route(
    "PUT",
    "/drain",
    "Drain this host",
    "the released VIPs with their new owners, the remaining connections, and warnings",
    timeout_s=WAIT_DEADLINE_S,
)
@_api.route("DELETE", "/drain", "Undo the drain of this host", "`Drained`: false")
async def _set_host_drain(drain: HostDrainController, call: ApiCall) -> ApiReply:
    is_drained = call.operation.method == "PUT"
    return ApiReply(json_value=await drain.set_drained(is_drained=is_drained))


@_api.route("PUT", "/cordon", "Leave the VIPs of this node to other nodes", "`Cordoned`: true")
@_api.route("DELETE", "/cordon", "Undo the cordon of this node", "`Cordoned`: false")
async def _set_cordon(drain: HostDrainController, call: ApiCall) -> ApiReply:
    is_cordoned = call.operation.method == "PUT"
    await drain.set_cordoned(is_cordoned=is_cordoned)
    return ApiReply(json_value={"Cordoned": is_cordoned})


api_operations = _api.bind
