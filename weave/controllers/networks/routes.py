"""The API operations on networks."""

from collections.abc import Awaitable, Callable, Sequence

from weave.api.networks import REMOVAL_DEADLINE_S, NetworkReport, render_networks
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, Operation, OperationTable
from weave.api.server.replies import ApiReply

ListNetworks = Callable[[], list[NetworkReport]]
RemoveNetworks = Callable[[bool], Awaitable[Sequence[str]]]
_api = OperationTable[ListNetworks]("networks")
_removal_api = OperationTable[RemoveNetworks]("networks")


@_api.route("GET", "/networks", "List the networks of all hosts", "the networks, as text or as JSON")
async def _list_networks(reports: ListNetworks, _call: ApiCall) -> ApiReply:
    networks = reports()
    return ApiReply(render_networks(networks), networks)


@_removal_api.route(
    "DELETE",
    "/networks",
    "Remove this host's Docker networks",
    "one line for each network",
    ArgumentSpec("force", ArgumentType.FLAG, "Disconnect the containers that use the networks.", True),
    timeout_s=REMOVAL_DEADLINE_S,
)
async def _remove_networks(remove: RemoveNetworks, call: ApiCall) -> ApiReply:
    lines = list(await remove(call.bool_argument("force")))
    return ApiReply("".join(f"{line}\n" for line in lines), lines)


def api_operations(reports: ListNetworks, remove: RemoveNetworks) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (*_api.bind(reports), *_removal_api.bind(remove))
