"""The API operations on exported and imported services."""

from typing import TYPE_CHECKING

from weave.api.clusters import UNNAMED
from weave.api.errors import FeatureDisabled
from weave.api.exports import render_service_imports
from weave.api.server.operations import ApiCall, OperationTable
from weave.api.server.replies import ApiReply

if TYPE_CHECKING:
    from weave.features.clusters.exports.controller import ServiceExportController

_api = OperationTable["ServiceExportController | None"]("clusters")


def _require_exports_enabled(controller: ServiceExportController | None) -> ServiceExportController:
    if controller is None:
        raise FeatureDisabled(UNNAMED)
    return controller


@_api.route(
    "POST",
    "/exports",
    "Sync the exported Kubernetes services",
    "`complete`: the router has all exports; `refused`: why exports are invalid",
    takes_raw_body=True,
)
async def _sync_exports(controller: ServiceExportController | None, call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await _require_exports_enabled(controller).publisher.apply_agent_update(call.body))


@_api.route("GET", "/imports", "List the imported services", "the services that clusters export, as text or as JSON")
async def _list_imports(controller: ServiceExportController | None, _call: ApiCall) -> ApiReply:
    exports = _require_exports_enabled(controller)
    reports = exports.import_reports()
    return ApiReply(render_service_imports(reports), {"Synced": exports.is_synced, "Services": reports})


api_operations = _api.bind
