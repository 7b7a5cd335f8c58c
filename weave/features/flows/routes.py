"""The API operation that lists recent connections."""

from functools import partial

from weave.api.flows import DEFAULT_SINCE_S, MAX_SINCE_S, FlowQuery
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import ApiReply
from weave.api.text.flows import render_flows
from weave.features.flows.controller import FlowController


async def _list_flows(controller: FlowController, call: ApiCall) -> ApiReply:
    since_s = call.int_argument("since")
    report = await controller.report(
        FlowQuery(
            call.text_argument("from") or "",
            call.text_argument("to") or "",
            call.text_argument("port") or "",
            DEFAULT_SINCE_S if since_s is None else since_s,
            call.bool_argument("denied"),
        )
    )
    return ApiReply(render_flows(report), report)


_ENDPOINT = "An address, a subnet, a name, a service, NAMESPACE/POD, a host, or the beginning of a container's id."


def api_operations(controller: FlowController) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (
        Operation(
            "GET",
            "/flows",
            "List recent connections on all hosts",
            partial(_list_flows, controller),
            "flows, the latest first, as text or as JSON",
            openapi_tag="status",
            argument_specs=(
                ArgumentSpec("from", ArgumentType.TEXT, f"Only these clients. {_ENDPOINT}", "web"),
                ArgumentSpec("to", ArgumentType.TEXT, f"Only these servers. {_ENDPOINT}", "10.32.0.0/16"),
                ArgumentSpec("port", ArgumentType.TEXT, "Only this port of the server.", "tcp/5432"),
                ArgumentSpec("denied", ArgumentType.FLAG, "Only what network policy denied.", example=True),
                ArgumentSpec(
                    "since",
                    ArgumentType.NUMBER,
                    f"The period in seconds; default {DEFAULT_SINCE_S}.",
                    60,
                    minimum=1,
                    maximum=MAX_SINCE_S,
                ),
            ),
        ),
    )
