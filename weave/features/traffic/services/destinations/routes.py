"""The API operation with which `weave-npc` follows the destinations of domain name rules."""

from functools import partial

from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import ApiReply
from weave.features.traffic.services.destinations.reader import DestinationReader


async def _resolve(reader: DestinationReader, call: ApiCall) -> ApiReply:
    if after := call.text_argument("after"):
        await reader.wait_for_change(after)
    return ApiReply(json_value=reader.report(call.list_argument("domains")))


def api_operations(reader: DestinationReader) -> tuple[Operation, ...]:
    """Return the API operations of this package."""
    return (
        Operation(
            "POST",
            "/destinations",
            "Resolve the names of domain name rules",
            partial(_resolve, reader),
            "`version`, `names`, `frontends` and `complete`",
            (
                ArgumentSpec("domains", ArgumentType.TEXTS, "The names and wildcards.", ("*.home.example.com",)),
                ArgumentSpec("after", ArgumentType.TEXT, "Wait until the version differs from this value.", "1"),
            ),
            openapi_tag="services",
            timeout_s=WAIT_DEADLINE_S,
            may_wait_for_peers=True,
        ),
    )
