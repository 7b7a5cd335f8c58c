"""The API operations on replacements."""

from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.model.addresses import parse_address
from weave.runtimes.docker.replacement.controller import ReplacementController
from weave.runtimes.docker.replacement.state import MAX_GRACE_S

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
_HEIR = ArgumentSpec("new", ArgumentType.TEXT, "The Docker container.", "5f2c9a01d4e7", required=True)
_IP = ArgumentSpec("ip", ArgumentType.TEXTS, "An IP of the removed predecessor.", ("10.32.0.5",), required=True)


@_api.route("PUT", "/replacements", "Begin to replace a container", "the replacement", _OLD, _NEW, _MONITOR, _AFTER)
async def _begin_replacement(controller: ReplacementController, call: ApiCall) -> ApiReply:
    old, new, drained = (call.text_argument(name) or "" for name in ("old", "new", "after"))
    replacement = await controller.begin(old, new, drained, call.int_argument("monitor") or 0)
    return ApiReply(json_value=replacement.report())


@_api.route("PUT", "/replacements/ips", "Give a container the IPs of a predecessor", "nothing", _HEIR, _IP)
async def _inherit_ips(controller: ReplacementController, call: ApiCall) -> ApiReply:
    await controller.inherit_ips(call.text_argument("new") or "", [*map(parse_address, call.list_argument("ip"))])
    return DONE


@_api.route("GET", "/replacements", "List the replacements", "those that run, or have just ended")
async def _list_replacements(controller: ReplacementController, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=controller.list_reports())


api_operations = _api.bind
