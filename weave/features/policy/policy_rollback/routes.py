"""The operations behind `weave policy apply`."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from weave.api.policy_change import decode_policy_change
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, OperationTable
from weave.api.server.replies import ApiReply

if TYPE_CHECKING:
    from weave.features.policy.policy_rollback.controller import PolicyRollbackController

StartController = Callable[[], Awaitable["PolicyRollbackController"]]
_api = OperationTable[StartController]("policy", timeout_s=WAIT_DEADLINE_S)


@_api.route(
    "PUT",
    "/policy/change",
    "Apply a policy change with automatic rollback",
    "the name of the change",
    takes_raw_body=True,
)
async def _begin_change(start: StartController, call: ApiCall) -> ApiReply:
    controller = await start()
    return ApiReply(json_value={"Change": await controller.begin_change(decode_policy_change(call.body))})


@_api.route(
    "GET",
    "/policy/change/{change}",
    "Wait for the end of a policy change",
    "the state of the change; a client that disconnects causes a rollback",
    may_wait_for_peers=True,
)
async def _wait_for_outcome(start: StartController, call: ApiCall) -> ApiReply:
    controller = await start()
    return ApiReply(json_value=await controller.wait_for_outcome(call.path_parameters["change"]))


@_api.route("POST", "/policy/change/{change}", "Confirm a policy change", "the state of the change")
async def _confirm_change(start: StartController, call: ApiCall) -> ApiReply:
    controller = await start()
    return ApiReply(json_value=await controller.confirm_or_roll_back(call.path_parameters["change"], keep=True))


@_api.route("DELETE", "/policy/change/{change}", "Roll back a policy change", "the state of the change")
async def _roll_back(start: StartController, call: ApiCall) -> ApiReply:
    controller = await start()
    return ApiReply(json_value=await controller.confirm_or_roll_back(call.path_parameters["change"], keep=False))


api_operations = _api.bind
