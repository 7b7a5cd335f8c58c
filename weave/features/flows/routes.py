"""The API operation that lists recent connections."""

from functools import partial

from weave.api.flows import DEFAULT_SINCE_S, MAX_SINCE_S, FlowQuery
from weave.api.server.operations import ApiCall, Field, FieldShape, Operation
from weave.api.server.replies import ApiReply
from weave.api.text.flows import render_flows
from weave.features.flows.controller import Flows


async def _flows(controller: Flows, call: ApiCall) -> ApiReply:
    since_s = call.number("since")
    report = await controller.report(
        FlowQuery(
            call.text("from") or "",
            call.text("to") or "",
            call.text("port") or "",
            DEFAULT_SINCE_S if since_s is None else since_s,
            call.flag("denied"),
        )
    )
    return ApiReply(render_flows(report), report)


_ENDPOINT = "An address, a subnet, a name, a service, NAMESPACE/POD, a host, or the beginning of a container's id."


def operations(controller: Flows) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (
        Operation(
            "GET",
            "/flows",
            "List recent connections on all hosts",
            partial(_flows, controller),
            "flows, the latest first, as text or as JSON",
            subject="status",
            fields=(
                Field("from", FieldShape.TEXT, f"Only these clients. {_ENDPOINT}", "web"),
                Field("to", FieldShape.TEXT, f"Only these servers. {_ENDPOINT}", "10.32.0.0/16"),
                Field("port", FieldShape.TEXT, "Only this port of the server.", "tcp/5432"),
                Field("denied", FieldShape.FLAG, "Only what network policy denied.", example=True),
                Field(
                    "since",
                    FieldShape.NUMBER,
                    f"The period in seconds; default {DEFAULT_SINCE_S}.",
                    60,
                    minimum=1,
                    maximum=MAX_SINCE_S,
                ),
            ),
        ),
    )
