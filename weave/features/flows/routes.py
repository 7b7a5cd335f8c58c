"""The API operation that lists recent connections."""

from weave.api.monitoring.flows import DEFAULT_SINCE_S, MAX_SINCE_S, FlowQuery
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import ApiReply
from weave.api.text.flows import render_flows
from weave.features.flows.controller import FlowController

_ENDPOINT = "An address, a subnet, a name, a service, NAMESPACE/POD, a host, or the beginning of a container's id."
_api = OperationTable[FlowController]("status")


@_api.route(
    "GET",
    "/flows",
    "List recent connections on all hosts",
    "flows, the latest first, as text or as JSON",
    ArgumentSpec("from", ArgumentType.TEXT, f"Only these clients. {_ENDPOINT}", "web"),
    ArgumentSpec("to", ArgumentType.TEXT, f"Only these servers. {_ENDPOINT}", "10.32.0.0/16"),
    ArgumentSpec("port", ArgumentType.TEXT, "Only this port of the server.", "tcp/5432"),
    ArgumentSpec("denied", ArgumentType.FLAG, "Only what network policy denied.", example=True),
    ArgumentSpec(
        "since", ArgumentType.DURATION, f"The period; default {DEFAULT_SINCE_S}s.", 60, minimum=1, maximum=MAX_SINCE_S
    ),
)
async def _list_flows(controller: FlowController, call: ApiCall) -> ApiReply:
    query = FlowQuery(
        source=call.text_argument("from") or "",
        destination=call.text_argument("to") or "",
        port=call.text_argument("port") or "",
        since_s=call.int_argument("since") or DEFAULT_SINCE_S,
        only_denied=call.bool_argument("denied"),
    )
    report = await controller.report(query)
    return ApiReply(render_flows(report), report)


api_operations = _api.bind
