"""The API operation with which `weave-npc` follows the destinations of domain name rules."""

from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import ApiReply
from weave.traffic.services.destinations.reader import DestinationReader

_api = OperationTable[DestinationReader]("services")


@_api.route(
    "POST",
    "/destinations",
    "Resolve the names of domain name rules",
    "`version`, `names`, `frontends` and `complete`",
    ArgumentSpec("domains", ArgumentType.TEXTS, "The names and wildcards.", ("*.home.example.com",)),
    ArgumentSpec("after", ArgumentType.TEXT, "Wait until the version differs from this value.", "1"),
    may_wait_for_peers=True,
)
async def _resolve(reader: DestinationReader, call: ApiCall) -> ApiReply:
    if after := call.text_argument("after"):
        await reader.wait_for_change(after)
    return ApiReply(json_value=reader.report(call.list_argument("domains")))


api_operations = _api.bind
