"""The API operations on egress rules."""

from functools import partial

from weave.addresses import parse_address
from weave.api.egress import parse_egress_rule, render_egress
from weave.api.server.operations import ApiCall, ArgumentSpec, FieldType, Operation
from weave.api.server.replies import DONE, ApiReply
from weave.features.egress.controller import Egress
from weave.features.vip.routes import OWNER_FIELDS, read_owner_policy


async def _list_rules(controller: Egress, _call: ApiCall) -> ApiReply:
    rules = controller.reports()
    return ApiReply(render_egress(rules), rules)


async def _add_rule(controller: Egress, call: ApiCall) -> ApiReply:
    rule = await controller.add(
        parse_egress_rule(call.path_parameters["address"], call.list_argument("from"), read_owner_policy(call))
    )
    return ApiReply(render_egress([rule]), rule)


async def _remove_rule(controller: Egress, call: ApiCall) -> ApiReply:
    await controller.remove(parse_address(call.path_parameters["address"]))
    return DONE


def operations(controller: Egress) -> tuple[Operation, ...]:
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
            fields=(
                ArgumentSpec(
                    "from",
                    FieldType.TEXTS,
                    "The containers to SNAT: label:KEY=VALUE, or a subnet.",
                    ("label:app=bank",),
                    required=True,
                ),
                *OWNER_FIELDS,
            ),
        ),
        Operation(
            "DELETE",
            "/egress/{address}",
            "Remove an egress rule",
            partial(_remove_rule, controller),
            "nothing",
            openapi_tag="egress",
        ),
    )
