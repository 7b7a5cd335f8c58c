"""The operations behind `weave policy ls`, `get` and `rm`, and those with which `weave-npc` follows the set."""

from weave.api.policy_set import decode_decision
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.errors import LocalError
from weave.features.policy.policy_set.service import PolicySetService

_MAX_NUMBER = (1 << 63) - 1
_AFTER = ArgumentSpec(
    "after", ArgumentType.NUMBER, "Wait up to 25 s for a generation other than this one.", 7, maximum=_MAX_NUMBER
)
_NAMES = ArgumentSpec("name", ArgumentType.TEXTS, "The objects to remove.", ("NetworkPolicy shop/db",))
_ALL = ArgumentSpec("all", ArgumentType.FLAG, "Remove all objects.", False)
_VERSION = ArgumentSpec("version", ArgumentType.NUMBER, "Version of the set.", 7, required=True, maximum=_MAX_NUMBER)
_api = OperationTable[PolicySetService]("policy", timeout_s=WAIT_DEADLINE_S)


@_api.route(
    "GET",
    "/policy/set",
    "List the policies of the network",
    "the set; nothing if a long poll has ended without a change",
    _AFTER,
    may_wait_for_peers=True,
)
async def _get_set(policies: PolicySetService, call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await policies.report(call.int_argument("after")))


@_api.route("DELETE", "/policy/set", "Remove policies of the network", "nothing", _NAMES, _ALL)
async def _remove_objects(policies: PolicySetService, call: ApiCall) -> ApiReply:
    names = call.list_argument("name")
    if bool(names) == call.bool_argument("all"):
        raise LocalError("specify either the objects to remove, or all")
    await policies.remove(names or policies.manifests().keys())
    return DONE


@_api.route(
    "GET", "/policy/enforcement", "Wait until the hosts enforce the policies of the network", "the state of each host"
)
async def _get_enforcement(policies: PolicySetService, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=await policies.report_enforcement())


@_api.route(
    "PUT", "/policy/enforcement", "Record the version of the policies that weave-npc enforces", "nothing", _VERSION
)
async def _record_enforced_version(policies: PolicySetService, call: ApiCall) -> ApiReply:
    policies.record_enforced_version(call.int_argument("version") or 0)
    return DONE


@_api.route(
    "PUT",
    "/policy/replaced",
    "Keep or drop the policies that other hosts have replaced",
    "nothing",
    takes_raw_body=True,
)
async def _resolve_replaced(policies: PolicySetService, call: ApiCall) -> ApiReply:
    policies.resolve_replaced(*decode_decision(call.body))
    return DONE


@_api.route("PUT", "/policy/wiped", "Stop enforcing policy on this host", "nothing")
@_api.route("DELETE", "/policy/wiped", "Resume enforcing policy on this host", "nothing")
async def _set_wiped(policies: PolicySetService, call: ApiCall) -> ApiReply:
    await policies.set_wiped(is_wiped=call.operation.method == "PUT")
    return DONE


api_operations = _api.bind
