"""The API operations on egress rules."""

from weave.api.errors import NotFound
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.api.traffic.egress import parse_egress_rule, parse_selector, parse_via_host, render_egress_rules
from weave.model.addresses import parse_address
from weave.traffic.egress.controller import EgressController
from weave.traffic.egress.gossip import parse_via_rules
from weave.traffic.vip.routes import OWNER_FIELDS, read_owner_policy

_FROM_FIELD = ArgumentSpec(
    "from",
    ArgumentType.TEXTS,
    "The containers to SNAT: label:KEY=VALUE, or a subnet.",
    ("label:app=bank",),
    required=True,
)
_api = OperationTable[EgressController]("egress")


@_api.route("GET", "/egress", "List the egress IPs and their containers", "the egress IPs, as text or as JSON")
async def _list_rules(controller: EgressController, _call: ApiCall) -> ApiReply:
    rules = controller.reports()
    return ApiReply(render_egress_rules(rules), rules)


@_api.route(
    "PUT",
    "/egress/{address}",
    "Add or change an egress rule",
    "the egress IP and its containers",
    _FROM_FIELD,
    *OWNER_FIELDS,
)
async def _add_rule(controller: EgressController, call: ApiCall) -> ApiReply:
    rule = parse_egress_rule(call.path_parameters["address"], call.list_argument("from"), read_owner_policy(call))
    report = await controller.add(rule)
    return ApiReply(render_egress_rules([report]), report)


@_api.route("DELETE", "/egress/{address}", "Remove an egress rule", "nothing")
async def _remove_rule(controller: EgressController, call: ApiCall) -> ApiReply:
    await controller.remove(call.address_from_url_path())
    return DONE


@_api.route(
    "POST",
    "/egress/via/{host}",
    "Add egress rules that use the address of a host",
    "one rule for each selector, with its containers",
    _FROM_FIELD,
)
async def _add_via_rules(controller: EgressController, call: ApiCall) -> ApiReply:
    rules = parse_via_rules(call.path_parameters["host"], call.list_argument("from"))
    reports = [await controller.add(rule) for rule in rules]
    return ApiReply(render_egress_rules(reports), reports)


@_api.route(
    "DELETE",
    "/egress/via/{host}",
    "Remove egress rules that use the address of a host",
    "nothing",
    ArgumentSpec("from", ArgumentType.TEXTS, "The selectors to remove. The default is all.", ("label:app=bank",)),
)
async def _remove_via_rules(controller: EgressController, call: ApiCall) -> ApiReply:
    via_host = parse_via_host(call.path_parameters["host"])
    keys = {row["From"][0]: row["Address"] for row in controller.reports() if row.get("Via") == via_host}
    selectors = [parse_selector(text).text for text in dict.fromkeys(call.list_argument("from"))] or [*keys]
    missing = [f" --from {selector}" for selector in selectors if selector not in keys]
    if missing or not selectors:
        raise NotFound(
            f"there is no egress rule for --via {via_host}{''.join(missing)}; to list the rules, run `weave egress ls`"
        )
    for selector in selectors:
        await controller.remove(parse_address(keys[selector]))
    return DONE


api_operations = _api.bind
