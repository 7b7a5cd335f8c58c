"""The API operations on egress rules."""

from functools import partial

from weave.api.egress import parse_egress_rule, parse_selector, parse_via_host, render_egress_rules
from weave.api.errors import NotFound
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import DONE, ApiReply
from weave.features.traffic.egress.controller import EgressController
from weave.features.traffic.egress.gossip import parse_via_rules
from weave.features.traffic.vip.routes import OWNER_FIELDS, read_owner_policy
from weave.model.addresses import parse_address

_FROM_FIELD = ArgumentSpec(
    "from",
    ArgumentType.TEXTS,
    "The containers to SNAT: label:KEY=VALUE, or a subnet.",
    ("label:app=bank",),
    required=True,
)


async def _list_rules(controller: EgressController, _call: ApiCall) -> ApiReply:
    rules = controller.reports()
    return ApiReply(render_egress_rules(rules), rules)


async def _add_rule(controller: EgressController, call: ApiCall) -> ApiReply:
    rule = await controller.add(
        parse_egress_rule(call.path_parameters["address"], call.list_argument("from"), read_owner_policy(call))
    )
    return ApiReply(render_egress_rules([rule]), rule)


async def _remove_rule(controller: EgressController, call: ApiCall) -> ApiReply:
    await controller.remove(parse_address(call.path_parameters["address"]))
    return DONE


async def _add_via_rules(controller: EgressController, call: ApiCall) -> ApiReply:
    rules = parse_via_rules(call.path_parameters["host"], call.list_argument("from"))
    reports = [await controller.add(rule) for rule in rules]
    return ApiReply(render_egress_rules(reports), reports)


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


def api_operations(controller: EgressController) -> tuple[Operation, ...]:
    """Return the API operations of this feature."""
    return (
        Operation(
            "GET",
            "/egress",
            "List the egress IPs and their containers",
            partial(_list_rules, controller),
            "the egress IPs, as text or as JSON",
            openapi_tag="egress",
        ),
        Operation(
            "PUT",
            "/egress/{address}",
            "Add or change an egress rule",
            partial(_add_rule, controller),
            "the egress IP and its containers",
            openapi_tag="egress",
            argument_specs=(_FROM_FIELD, *OWNER_FIELDS),
        ),
        Operation(
            "DELETE",
            "/egress/{address}",
            "Remove an egress rule",
            partial(_remove_rule, controller),
            "nothing",
            openapi_tag="egress",
        ),
        Operation(
            "POST",
            "/egress/via/{host}",
            "Add egress rules that use the address of a host",
            partial(_add_via_rules, controller),
            "one rule for each selector, with its containers",
            openapi_tag="egress",
            argument_specs=(_FROM_FIELD,),
        ),
        Operation(
            "DELETE",
            "/egress/via/{host}",
            "Remove egress rules that use the address of a host",
            partial(_remove_via_rules, controller),
            "nothing",
            openapi_tag="egress",
            argument_specs=(
                ArgumentSpec(
                    "from", ArgumentType.TEXTS, "The selectors to remove. The default is all.", ("label:app=bank",)
                ),
            ),
        ),
    )
