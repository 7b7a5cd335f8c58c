"""The API operations that drain or cordon this host."""

from functools import partial

from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import ApiReply
from weave.api.vip import VipOwnerPolicy, parse_owner_policy
from weave.features.traffic.vip.drain import HostDrainController

OWNER_FIELDS = (
    ArgumentSpec("prefer_hosts", ArgumentType.TEXTS, "The nicknames of the preferred owners of the VIP.", ("h1",)),
    ArgumentSpec("exclude_hosts", ArgumentType.TEXTS, "The nicknames of hosts that must not own the VIP.", ("h3",)),
)
"""The fields that services and egress rules share."""


def read_owner_policy(call: ApiCall) -> VipOwnerPolicy:
    """Parse the preferred and excluded VIP owners (`OWNER_FIELDS`) of an API request."""
    return parse_owner_policy(call.list_argument("prefer_hosts"), call.list_argument("exclude_hosts"))


async def _set_host_drain(drain: HostDrainController, _call: ApiCall, *, is_drained: bool) -> ApiReply:
    return ApiReply(json_value=await drain.set_drained(is_drained=is_drained))


async def _set_cordon(drain: HostDrainController, _call: ApiCall, *, is_cordoned: bool) -> ApiReply:
    await drain.set_cordoned(is_cordoned=is_cordoned)
    return ApiReply(json_value={"Cordoned": is_cordoned})


async def _drain_report(drain: HostDrainController, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await drain.report())


def api_operations(drain: HostDrainController) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (
        Operation(
            "GET",
            "/drain",
            "Count the connections of this drained host",
            partial(_drain_report, drain),
            "`Drained`, and the `Connections` that still depend on this host",
            openapi_tag="services",
        ),
        Operation(
            "PUT",
            "/drain",
            "Drain this host",
            partial(_set_host_drain, drain, is_drained=True),
            "the released VIPs with their new owners, the remaining connections, and warnings",
            openapi_tag="services",
            timeout_s=WAIT_DEADLINE_S,
        ),
        Operation(
            "DELETE",
            "/drain",
            "Undo the drain of this host",
            partial(_set_host_drain, drain, is_drained=False),
            "`Drained`: false",
            openapi_tag="services",
        ),
        Operation(
            "PUT",
            "/cordon",
            "Leave the VIPs of this node to other nodes",
            partial(_set_cordon, drain, is_cordoned=True),
            "`Cordoned`: true",
            openapi_tag="services",
        ),
        Operation(
            "DELETE",
            "/cordon",
            "Undo the cordon of this node",
            partial(_set_cordon, drain, is_cordoned=False),
            "`Cordoned`: false",
            openapi_tag="services",
        ),
    )
