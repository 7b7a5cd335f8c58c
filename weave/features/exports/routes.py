"""The API operations on exported and imported services."""

from functools import partial
from typing import TYPE_CHECKING

from weave.api.clusters import UNNAMED
from weave.api.errors import FeatureDisabled
from weave.api.exports import render_service_imports
from weave.api.server.operations import ApiCall, Operation
from weave.api.server.replies import ApiReply

if TYPE_CHECKING:
    from weave.features.exports.controller import Exports


def _require_cluster_name(controller: "Exports | None") -> "Exports":
    if controller is None:
        raise FeatureDisabled(UNNAMED)
    return controller


async def _sync_exports(controller: "Exports | None", call: ApiCall) -> ApiReply:
    return ApiReply(value=await _require_cluster_name(controller).publisher.update(call.body))


async def _list_imports(controller: "Exports | None", _call: ApiCall) -> ApiReply:
    exports = _require_cluster_name(controller)
    reports = exports.reports()
    return ApiReply(render_service_imports(reports), {"Synced": exports.is_synced, "Services": reports})


def operations(controller: "Exports | None") -> tuple[Operation, ...]:
    """Return the API operations of this feature. `controller` is None on a router without `--cluster-name`."""
    return (
        Operation(
            "POST",
            "/exports",
            "Sync the exported Kubernetes services",
            partial(_sync_exports, controller),
            "`complete`: the router has all exports; `refused`: why exports are invalid",
            openapi_tag="clusters",
            takes_raw_body=True,
        ),
        Operation(
            "GET",
            "/imports",
            "List the imported services",
            partial(_list_imports, controller),
            "the services that clusters export, as text or as JSON",
            openapi_tag="clusters",
        ),
    )
