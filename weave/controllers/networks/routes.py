"""The API operations on networks."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from weave.api.networks import REMOVAL_DEADLINE_S, NetworkReport, render_networks
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import ApiReply

ListNetworks = Callable[[], list[NetworkReport]]
RemoveNetworks = Callable[[bool], Awaitable[Sequence[str]]]


async def _list_networks(reports: ListNetworks, _call: ApiCall) -> ApiReply:
    networks = reports()
    return ApiReply(render_networks(networks), networks)


async def _remove_networks(remove: RemoveNetworks, call: ApiCall) -> ApiReply:
    lines = list(await remove(call.bool_argument("force")))
    return ApiReply("".join(f"{line}\n" for line in lines), lines)


def api_operations(reports: ListNetworks, remove: RemoveNetworks) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (
        Operation(
            "GET",
            "/networks",
            "List the networks of all hosts",
            partial(_list_networks, reports),
            "the networks, as text or as JSON",
            openapi_tag="networks",
        ),
        Operation(
            "DELETE",
            "/networks",
            "Remove this host's Docker networks",
            partial(_remove_networks, remove),
            "one line for each network",
            openapi_tag="networks",
            timeout_s=REMOVAL_DEADLINE_S,
            argument_specs=(
                ArgumentSpec("force", ArgumentType.FLAG, "Disconnect the containers that use the networks.", True),
            ),
        ),
    )
