"""The API operations on joined clusters."""

from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING

from weave.api.clusters import UNNAMED, render_clusters
from weave.api.control import Invitation
from weave.api.errors import FeatureDisabled
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import DONE, ApiReply
from weave.config.options import DEFAULT_NETWORK_RANGE
from weave.errors import LocalError
from weave.features.clusters.name_controller import ClusterNameController
from weave.wire import WireError

if TYPE_CHECKING:
    from weave.features.clusters.controller import ClusterController


def _require_controller(controller: "ClusterController | None") -> "ClusterController":
    if controller is None:
        raise FeatureDisabled(UNNAMED)
    return controller


async def _list_clusters(controller: "ClusterController | None", _call: ApiCall) -> ApiReply:
    clusters = _require_controller(controller).reports_with_sole_relays()
    return ApiReply(render_clusters(clusters), clusters)


async def _invite_cluster(
    controller: "ClusterController | None", create_invitation: Callable[[], Invitation], _call: ApiCall
) -> ApiReply:
    _require_controller(controller).check_local_cluster_not_departed()
    invitation = create_invitation()
    return ApiReply(invitation.token, asdict(invitation))


async def _remove_cluster(controller: "ClusterController | None", call: ApiCall) -> ApiReply:
    unreachable = await _require_controller(controller).remove_cluster(call.text_argument("name"))
    return ApiReply("\n".join(unreachable), {"unreachable": unreachable})


async def _readmit_cluster(controller: "ClusterController | None", call: ApiCall) -> ApiReply:
    from weave.features.clusters.gossip import decode_cluster

    try:
        cluster = decode_cluster(call.text_argument("cluster"))
    except WireError as exc:
        raise LocalError(str(exc)) from exc
    await _require_controller(controller).readmit_cluster(cluster)
    return DONE


async def _get_cluster_name_status(names: ClusterNameController, _call: ApiCall) -> ApiReply:
    is_pending = names.is_restart_pending()
    return ApiReply("restart pending" if is_pending else "applied", {"restart_pending": is_pending})


async def _assign_cluster_name(names: ClusterNameController, call: ApiCall) -> ApiReply:
    unconfirmed = await names.assign_name(call.text_argument("name") or "", call.text_argument("network_range"))
    return ApiReply("\n".join(unconfirmed), {"unconfirmed": unconfirmed})


async def _remove_cluster_name(names: ClusterNameController, _call: ApiCall) -> ApiReply:
    unconfirmed = await names.unassign_name()
    return ApiReply("\n".join(unconfirmed), {"unconfirmed": unconfirmed})


def _cluster_name_operations(names: ClusterNameController) -> tuple[Operation, ...]:
    result = "the hosts that have not stored the change"
    return (
        Operation(
            "GET",
            "/clusters/name",
            "Read whether the cluster name is applied",
            partial(_get_cluster_name_status, names),
            "whether this router has yet to restart",
            openapi_tag="clusters",
        ),
        Operation(
            "PUT",
            "/clusters/name",
            "Name the local cluster on all its hosts",
            partial(_assign_cluster_name, names),
            result,
            openapi_tag="clusters",
            argument_specs=(
                ArgumentSpec("name", ArgumentType.TEXT, "The name of the cluster.", "west"),
                ArgumentSpec("network_range", ArgumentType.TEXT, "The range of all clusters.", DEFAULT_NETWORK_RANGE),
            ),
        ),
        Operation(
            "DELETE",
            "/clusters/name",
            "Remove the name of the local cluster from all its hosts",
            partial(_remove_cluster_name, names),
            result,
            openapi_tag="clusters",
        ),
    )


def api_operations(
    controller: "ClusterController | None", names: ClusterNameController, create_invitation: Callable[[], Invitation]
) -> tuple[Operation, ...]:
    """Return the API operations of this feature. `controller` is None on a router without `--cluster-name`."""
    return (
        *_cluster_name_operations(names),
        Operation(
            "GET",
            "/clusters",
            "List the clusters",
            partial(_list_clusters, controller),
            "the clusters, as text or as JSON",
            openapi_tag="clusters",
        ),
        Operation(
            "POST",
            "/clusters/invite",
            "Create a one-time invitation for another cluster",
            partial(_invite_cluster, controller, create_invitation),
            "a secret token, and the address of this host",
            openapi_tag="clusters",
        ),
        Operation(
            "POST",
            "/clusters/leave",
            "Remove a cluster from the network",
            partial(_remove_cluster, controller),
            "the clusters that are unreachable, and so have not been notified yet",
            openapi_tag="clusters",
            argument_specs=(
                ArgumentSpec("name", ArgumentType.TEXT, "The cluster to remove; by default the local cluster.", "east"),
            ),
        ),
        Operation(
            "POST",
            "/clusters/readmit",
            "Accept a cluster that has left again",
            partial(_readmit_cluster, controller),
            "nothing",
            openapi_tag="clusters",
            argument_specs=(
                ArgumentSpec("cluster", ArgumentType.TEXT, "The name and the ranges, separated by spaces.", "hub"),
            ),
        ),
    )
