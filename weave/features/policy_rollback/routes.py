"""The operations behind `weave policy apply`."""

from functools import partial

from weave.api.policy_change import decode_policy_change
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, Operation
from weave.api.server.replies import ApiReply
from weave.features.policy_rollback.controller import PolicyRollbackController


async def _begin_change(controller: PolicyRollbackController, call: ApiCall) -> ApiReply:
    return ApiReply(json_value={"Change": await controller.begin_change(decode_policy_change(call.body))})


async def _wait_for_outcome(controller: PolicyRollbackController, call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await controller.wait_for_outcome(call.path_parameters["change"]))


async def _confirm_change(controller: PolicyRollbackController, call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await controller.confirm_or_roll_back(call.path_parameters["change"], keep=True))


async def _roll_back(controller: PolicyRollbackController, call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await controller.confirm_or_roll_back(call.path_parameters["change"], keep=False))


def api_operations(controller: PolicyRollbackController) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (
        Operation(
            "PUT",
            "/policy/change",
            "Apply a policy change with automatic rollback",
            partial(_begin_change, controller),
            "the name of the change",
            openapi_tag="policy",
            timeout_s=WAIT_DEADLINE_S,
            takes_raw_body=True,
        ),
        Operation(
            "GET",
            "/policy/change/{change}",
            "Wait for the end of a policy change",
            partial(_wait_for_outcome, controller),
            "the state of the change; a client that disconnects causes a rollback",
            openapi_tag="policy",
            timeout_s=WAIT_DEADLINE_S,
            may_wait_for_peers=True,
        ),
        Operation(
            "POST",
            "/policy/change/{change}",
            "Confirm a policy change",
            partial(_confirm_change, controller),
            "the state of the change",
            openapi_tag="policy",
            timeout_s=WAIT_DEADLINE_S,
        ),
        Operation(
            "DELETE",
            "/policy/change/{change}",
            "Roll back a policy change",
            partial(_roll_back, controller),
            "the state of the change",
            openapi_tag="policy",
            timeout_s=WAIT_DEADLINE_S,
        ),
    )
