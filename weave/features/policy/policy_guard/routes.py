"""The operations with which `weave-npc` reports whether it has policies."""

from functools import partial

from weave.api.server.operations import ApiCall, Operation
from weave.api.server.replies import ApiReply
from weave.features.policy.policy_guard.controller import PolicyFailClosedGuard


async def _set_npc_required(guard: PolicyFailClosedGuard, is_required: bool, _call: ApiCall) -> ApiReply:
    await guard.set_npc_required(is_required=is_required)
    return ApiReply(json_value={"Required": is_required})


def api_operations(guard: PolicyFailClosedGuard) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return tuple(
        Operation(
            method,
            "/policy/required",
            summary,
            partial(_set_npc_required, guard, method == "PUT"),
            "the setting",
            openapi_tag="policy",
        )
        for method, summary in (
            ("PUT", "Block containers after a boot until policy is loaded"),
            ("DELETE", "Stop blocking containers after a boot"),
        )
    )
