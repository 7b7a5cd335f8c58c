"""The API operations on joined clusters."""

from collections.abc import Callable
from dataclasses import asdict
from typing import TYPE_CHECKING

from weave.api.clusters import UNNAMED, render_clusters
from weave.api.control import Invitation
from weave.api.errors import FeatureDisabled
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, Operation, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.config.options import DEFAULT_NETWORK_RANGE
from weave.errors import LocalError
from weave.features.clusters.name_controller import ClusterNameController
from weave.wire import WireError

if TYPE_CHECKING:
    from weave.features.clusters.controller import ClusterController


Invite = Callable[[], Invitation]

_UNCONFIRMED_HOSTS = "the hosts that have not stored the change"
_name_api = OperationTable[ClusterNameController]("clusters")
_api = OperationTable["ClusterController | None", Invite]("clusters")


def _require_controller(controller: ClusterController | None) -> ClusterController:
    if controller is None:
        raise FeatureDisabled(UNNAMED)
    return controller


@_name_api.route(
    "GET", "/clusters/name", "Read whether the cluster name is applied", "whether this router has yet to restart"
)
async def _get_cluster_name_status(names: ClusterNameController, _call: ApiCall) -> ApiReply:
    is_pending = names.is_restart_pending()
    return ApiReply("restart pending" if is_pending else "applied", {"restart_pending": is_pending})


@_name_api.route(
    "PUT",
    "/clusters/name",
    "Name the local cluster on all its hosts",
    _UNCONFIRMED_HOSTS,
    ArgumentSpec("name", ArgumentType.TEXT, "The name of the cluster.", "west"),
    ArgumentSpec("network_range", ArgumentType.TEXT, "The range of all clusters.", DEFAULT_NETWORK_RANGE),
)
async def _assign_cluster_name(names: ClusterNameController, call: ApiCall) -> ApiReply:
    unconfirmed = await names.assign_name(call.text_argument("name") or "", call.text_argument("network_range"))
    return ApiReply("\n".join(unconfirmed), {"unconfirmed": unconfirmed})


@_name_api.route(
    "DELETE", "/clusters/name", "Remove the name of the local cluster from all its hosts", _UNCONFIRMED_HOSTS
)
async def _remove_cluster_name(names: ClusterNameController, _call: ApiCall) -> ApiReply:
    unconfirmed = await names.unassign_name()
    return ApiReply("\n".join(unconfirmed), {"unconfirmed": unconfirmed})


@_api.route("GET", "/clusters", "List the clusters", "the clusters, as text or as JSON")
async def _list_clusters(controller: ClusterController | None, _: Invite, _call: ApiCall) -> ApiReply:
    clusters = _require_controller(controller).reports_with_sole_relays()
    return ApiReply(render_clusters(clusters), clusters)


@_api.route(
    "POST",
    "/clusters/invite",
    "Create a one-time invitation for another cluster",
    "a secret token, and the address of this host",
)
async def _invite_cluster(controller: ClusterController | None, create_invitation: Invite, _call: ApiCall) -> ApiReply:
    _require_controller(controller).check_local_cluster_not_departed()
    invitation = create_invitation()
    return ApiReply(invitation.token, asdict(invitation))


@_api.route(
    "POST",
    "/clusters/leave",
    "Remove a cluster from the network",
    "the clusters that are unreachable, and so have not been notified yet",
    ArgumentSpec("name", ArgumentType.TEXT, "The cluster to remove; by default the local cluster.", "east"),
)
async def _remove_cluster(controller: ClusterController | None, _: Invite, call: ApiCall) -> ApiReply:
    unreachable = await _require_controller(controller).remove_cluster(call.text_argument("name"))
    return ApiReply("\n".join(unreachable), {"unreachable": unreachable})


@_api.route(
    "POST",
    "/clusters/readmit",
    "Accept a cluster that has left again",
    "nothing",
    ArgumentSpec("cluster", ArgumentType.TEXT, "The name and the ranges, separated by spaces.", "hub"),
)
async def _readmit_cluster(controller: ClusterController | None, _: Invite, call: ApiCall) -> ApiReply:
    from weave.features.clusters.gossip import decode_cluster

    try:
        cluster = decode_cluster(call.text_argument("cluster"))
    except WireError as exc:
        raise LocalError(str(exc)) from exc
    await _require_controller(controller).readmit_cluster(cluster)
    return DONE


def api_operations(
    controller: ClusterController | None, names: ClusterNameController, create_invitation: Invite
) -> tuple[Operation, ...]:
    """Return the API operations of this feature. `controller` is None on a router without `--cluster-name`."""
    return (*_name_api.bind(names), *_api.bind(controller, create_invitation))
