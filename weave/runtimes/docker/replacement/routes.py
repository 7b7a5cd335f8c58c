"""The API operations on replacements."""

from weave.api.replacements import Order
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.errors import LocalError
from weave.model.addresses import parse_address
from weave.runtimes.docker.replacement.controller import ReplacementController
from weave.runtimes.docker.replacement.state import MAX_GRACE_S, Request

_api = OperationTable[ReplacementController]("containers", timeout_s=WAIT_DEADLINE_S)
_OLD = ArgumentSpec("old", ArgumentType.TEXT, "The Docker container to drain.", "c0ffee0c0ffe")
_NEW = ArgumentSpec(
    "new", ArgumentType.TEXT, "The Docker container to keep on standby until it is ready.", "5f2c9a01d4e7"
)
_MONITOR = ArgumentSpec(
    "monitor", ArgumentType.DURATION, "How long `new` must serve before `old` stops.", 5, maximum=MAX_GRACE_S
)
_AFTER = ArgumentSpec(
    "after", ArgumentType.TEXT, "Without `old`: the full ID of the drained predecessor.", "c0ffee0c0ffe"
)
_ORDER = ArgumentSpec("order", ArgumentType.TEXT, f"One of {', '.join(Order)}.", "start-first")
_START_HOOK = ArgumentSpec("start_hook", ArgumentType.FLAG, "Only Compose may start the recreated container.", True)
_SKIP_READINESS = ArgumentSpec(
    "skip_readiness", ArgumentType.FLAG, "After a stop, end at the start of the successor.", True
)
_HEIR = ArgumentSpec("new", ArgumentType.TEXT, "The Docker container.", "5f2c9a01d4e7", required=True)
_IP = ArgumentSpec("ip", ArgumentType.TEXTS, "An IP of the predecessor.", ("10.32.0.5",), required=True)
_DETACH = ArgumentSpec("detach", ArgumentType.FLAG, "Do not wait until the IPs are free.", True)
_HELD = ArgumentSpec("old", ArgumentType.TEXT, "The full ID of the drained container.", "c0ffee0c0ffe", required=True)
_CONTAINERS = ArgumentSpec("container", ArgumentType.TEXTS, "A Docker container.", ("5f2c9a01d4e7",), required=True)
_BEGIN_ARGUMENTS = (_OLD, _NEW, _ORDER, _MONITOR, _AFTER, _START_HOOK, _SKIP_READINESS)


@_api.route("PUT", "/replacements", "Begin to replace a container", "the replacement", *_BEGIN_ARGUMENTS)
async def _begin_replacement(controller: ReplacementController, call: ApiCall) -> ApiReply:
    order = call.text_argument("order") or Order.MANUAL
    if order not in Order:
        raise LocalError(f"order: expected one of {', '.join(Order)}")
    request = Request(
        old=call.text_argument("old") or "",
        new=call.text_argument("new") or "",
        order=Order(order),
        monitor_s=call.int_argument("monitor") or 0,
        has_start_hook=call.bool_argument("start_hook"),
        skips_readiness=call.bool_argument("skip_readiness"),
    )
    replacement = await controller.begin(request, call.text_argument("after") or "")
    return ApiReply(json_value=replacement.report())


@_api.route("DELETE", "/replacements/hold", "End the hold of a drained container", "nothing", _HELD)
async def _release_hold(controller: ReplacementController, call: ApiCall) -> ApiReply:
    await controller.release(call.text_argument("old") or "")
    return DONE


@_api.route("PUT", "/replacements/ips", "Give a container the IPs of a predecessor", "nothing", _HEIR, _IP, _DETACH)
async def _inherit_ips(controller: ReplacementController, call: ApiCall) -> ApiReply:
    ips = [*map(parse_address, call.list_argument("ip"))]
    await controller.inherit_ips(call.text_argument("new") or "", ips, waits=not call.bool_argument("detach"))
    return DONE


@_api.route("GET", "/replacements/readiness", "Read whether containers are ready", "a row for each ID", _CONTAINERS)
async def _read_readiness(controller: ReplacementController, call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await controller.read_readiness(call.list_argument("container")))


@_api.route("GET", "/replacements", "List the replacements", "those that run, or have just ended")
async def _list_replacements(controller: ReplacementController, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=controller.list_reports())


api_operations = _api.bind
