"""The core API operations, grouped by subject. Optional features add their operations separately."""

from collections.abc import Sequence

from weave.api.server.openapi import build_openapi_document
from weave.api.server.operations import ApiCall, Operation
from weave.api.server.replies import ApiReply
from weave.router.control import RouterControl
from weave.router.routes import addresses, containers, mesh, names, status


def all_operations(control: RouterControl, features: Sequence[Operation]) -> tuple[Operation, ...]:
    """Return all API operations: the core operations, those in `features`, and `GET /openapi.json`."""

    async def describe(_: ApiCall) -> ApiReply:
        return ApiReply(json_value=build_openapi_document(operations))

    operations = (
        *status.api_operations(control),
        *mesh.api_operations(control),
        *addresses.api_operations(control),
        *containers.api_operations(control),
        *names.api_operations(control),
        *features,
        Operation(
            "GET", "/openapi.json", "Describe this API as OpenAPI 3.1", describe, "the document", openapi_tag="about"
        ),
    )
    return operations
