"""The operations with which `weave-npc` reports whether it has policies."""

from weave.api.server.operations import ApiCall, OperationTable
from weave.api.server.replies import ApiReply
from weave.features.policy.policy_guard.controller import PolicyFailClosedGuard

_api = OperationTable[PolicyFailClosedGuard]("policy")


@_api.route("PUT", "/policy/required", "Block containers after a boot until policy is loaded", "the setting")
@_api.route("DELETE", "/policy/required", "Stop blocking containers after a boot", "the setting")
async def _set_npc_required(guard: PolicyFailClosedGuard, call: ApiCall) -> ApiReply:
    is_required = call.operation.method == "PUT"
    await guard.set_npc_required(is_required=is_required)
    return ApiReply(json_value={"Required": is_required})


api_operations = _api.bind
