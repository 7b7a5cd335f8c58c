"""The API operations on exported and imported services."""

from functools import partial
from typing import TYPE_CHECKING

from weave.api.clusters import UNNAMED
from weave.api.errors import FeatureDisabled
from weave.api.exports import render_service_imports
from weave.api.server.operations import ApiCall, Operation
from weave.api.server.replies import ApiReply

if TYPE_CHECKING:
    from weave.features.clusters.exports.controller import ServiceExportController


def _require_exports_enabled(controller: "ServiceExportController | None") -> "ServiceExportController":
    if controller is None:
        raise FeatureDisabled(UNNAMED)
    return controller


async def _sync_exports(controller: "ServiceExportController | None", call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await _require_exports_enabled(controller).publisher.apply_agent_update(call.body))


async def _list_imports(controller: "ServiceExportController | None", _call: ApiCall) -> ApiReply:
    exports = _require_exports_enabled(controller)
    reports = exports.import_reports()
    return ApiReply(render_service_imports(reports), {"Synced": exports.is_synced, "Services": reports})


def api_operations(controller: "ServiceExportController | None") -> tuple[Operation, ...]:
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
