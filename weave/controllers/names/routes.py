"""The API operations on the names outside the weave domain."""

from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.controllers.names.external_names import ExternalNameController

_NAME = ArgumentSpec("fqdn", ArgumentType.TEXT, "A name or a wildcard.", "*.home.example.com", required=True)
_TARGET_TEXT = "An address, or the name of a container or a service."
_TARGET = ArgumentSpec("target", ArgumentType.TEXT, _TARGET_TEXT, "192.168.1.50", required=True)
_ONLY_TARGET = ArgumentSpec("target", ArgumentType.TEXT, "Only this target.", "192.168.1.50")
_api = OperationTable[ExternalNameController]("names")


@_api.route("GET", "/own-name", "List the names in other domains", "the names and their targets")
async def _list(controller: ExternalNameController, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=[{"Name": name, "Target": target} for name, target in controller.list_own_names()])


@_api.route("PUT", "/own-name", "Add a name in another domain", "nothing", _NAME, _TARGET)
async def _add(controller: ExternalNameController, call: ApiCall) -> ApiReply:
    await controller.add_own_name(call.text_argument("fqdn") or "", call.text_argument("target") or "")
    return DONE


@_api.route("DELETE", "/own-name", "Remove a name in another domain", "nothing", _NAME, _ONLY_TARGET)
async def _remove(controller: ExternalNameController, call: ApiCall) -> ApiReply:
    await controller.remove_own_name(call.text_argument("fqdn") or "", call.text_argument("target"))
    return DONE


api_operations = _api.bind
