"""The API operations of `weave notify`. Only root can open the API's socket, and no TCP port serves them."""

from typing import TYPE_CHECKING

from weave.api.errors import Conflict, NotFound
from weave.api.monitoring.notify import MAX_PAUSE_S, NO_RECEIVER, TEST_DEADLINE_S, NotifyReport, ReceiverFormat
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.controllers.lazy import LazyFeature
from weave.errors import LocalError

if TYPE_CHECKING:
    from weave.features.notify.controller import NotifyController

Loader = LazyFeature["NotifyController"]
_api = OperationTable[Loader, bool]("notify")


def _require_loaded(notify: Loader) -> NotifyController:
    if notify.loaded is None:
        raise NotFound(NO_RECEIVER)
    return notify.loaded


@_api.route(
    "GET",
    "/notify",
    "List the receivers of notifications",
    "the receivers, with their senders and open incidents",
    ArgumentSpec("urls", ArgumentType.FLAG, "Include the URLs, which are secrets.", example=True),
)
async def _list_receivers(notify: Loader, _has_password: bool, call: ApiCall) -> ApiReply:
    if notify.loaded is None:
        return ApiReply(json_value=NotifyReport(Receivers=[], PausedSeconds=0))
    return ApiReply(json_value=notify.loaded.report(includes_urls=call.bool_argument("urls")))


@_api.route(
    "PUT",
    "/notify/receivers/{receiver}",
    "Add or change a receiver",
    "`Warnings`",
    ArgumentSpec(
        "url", ArgumentType.TEXT, "The URL, which is a secret.", "https://ntfy.example.com/home", required=True
    ),
    ArgumentSpec("format", ArgumentType.TEXT, "text (the default), json or heartbeat.", "text"),
    timeout_s=TEST_DEADLINE_S,
)
async def _add_receiver(notify: Loader, has_password: bool, call: ApiCall) -> ApiReply:
    if not has_password:
        raise Conflict(
            "this network has no password, so any host could join it and read the URL; restart all routers with "
            "--password-file",
            router_option="--password-file",
        )
    try:
        receiver_format = ReceiverFormat(call.text_argument("format") or ReceiverFormat.TEXT)
    except ValueError:
        raise LocalError("the format must be text, json or heartbeat") from None
    controller = await notify.start()
    warnings = await controller.add(call.path_parameters["receiver"], call.text_argument("url") or "", receiver_format)
    return ApiReply(json_value={"Warnings": warnings})


@_api.route("DELETE", "/notify/receivers/{receiver}", "Remove a receiver", "nothing")
async def _remove_receiver(notify: Loader, _has_password: bool, call: ApiCall) -> ApiReply:
    await _require_loaded(notify).remove(call.path_parameters["receiver"])
    return DONE


@_api.route("POST", "/notify/receivers/{receiver}/test", "Send a test message", "nothing", timeout_s=TEST_DEADLINE_S)
async def _send_test(notify: Loader, _has_password: bool, call: ApiCall) -> ApiReply:
    await _require_loaded(notify).send_test(call.path_parameters["receiver"])
    return DONE


@_api.route(
    "PUT",
    "/notify/pause",
    "Pause notifications",
    "nothing",
    ArgumentSpec("seconds", ArgumentType.DURATION, "0 ends the pause.", 7200, required=True, maximum=MAX_PAUSE_S),
)
async def _pause(notify: Loader, _has_password: bool, call: ApiCall) -> ApiReply:
    await _require_loaded(notify).pause(call.int_argument("seconds") or 0)
    return DONE


api_operations = _api.bind
