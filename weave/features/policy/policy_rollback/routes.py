"""The operations behind `weave policy apply`."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING

from weave.api.policy_change import decode_policy_change
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, Operation
from weave.api.server.replies import ApiReply

if TYPE_CHECKING:
    from weave.features.policy.policy_rollback.controller import PolicyRollbackController

StartController = Callable[[], Awaitable["PolicyRollbackController"]]


async def _begin_change(start: StartController, call: ApiCall) -> ApiReply:
    controller = await start()
    return ApiReply(json_value={"Change": await controller.begin_change(decode_policy_change(call.body))})


async def _wait_for_outcome(start: StartController, call: ApiCall) -> ApiReply:
    controller = await start()
    return ApiReply(json_value=await controller.wait_for_outcome(call.path_parameters["change"]))


async def _confirm_change(start: StartController, call: ApiCall) -> ApiReply:
    controller = await start()
    return ApiReply(json_value=await controller.confirm_or_roll_back(call.path_parameters["change"], keep=True))


async def _roll_back(start: StartController, call: ApiCall) -> ApiReply:
    controller = await start()
    return ApiReply(json_value=await controller.confirm_or_roll_back(call.path_parameters["change"], keep=False))


def api_operations(start: StartController) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (
        Operation(
            "PUT",
            "/policy/change",
            "Apply a policy change with automatic rollback",
            partial(_begin_change, start),
            "the name of the change",
            openapi_tag="policy",
            timeout_s=WAIT_DEADLINE_S,
            takes_raw_body=True,
        ),
        Operation(
            "GET",
            "/policy/change/{change}",
            "Wait for the end of a policy change",
            partial(_wait_for_outcome, start),
            "the state of the change; a client that disconnects causes a rollback",
            openapi_tag="policy",
            timeout_s=WAIT_DEADLINE_S,
            may_wait_for_peers=True,
        ),
        Operation(
            "POST",
            "/policy/change/{change}",
            "Confirm a policy change",
            partial(_confirm_change, start),
            "the state of the change",
            openapi_tag="policy",
            timeout_s=WAIT_DEADLINE_S,
        ),
        Operation(
            "DELETE",
            "/policy/change/{change}",
            "Roll back a policy change",
            partial(_roll_back, start),
            "the state of the change",
            openapi_tag="policy",
            timeout_s=WAIT_DEADLINE_S,
        ),
    )
