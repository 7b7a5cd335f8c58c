"""API operations on the mesh and the router: peer addresses, invitations, IPAM ranges of peers, shutdown."""

from dataclasses import asdict
from functools import partial

from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import DONE, ApiReply
from weave.router.control import RouterControl

_PEERS = "Hosts as name or address, optionally with :port."


async def _connect_peers(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.connect(call.list_argument("peer"), replace=call.bool_argument("replace"))
    return DONE


async def _forget_peers(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.forget_peer_targets(call.list_argument("peer"))
    return DONE


async def _create_invitation(control: RouterControl, _call: ApiCall) -> ApiReply:
    invitation = control.components.create_invitation()
    return ApiReply(invitation.token, asdict(invitation))


async def _hand_over_ranges(control: RouterControl, _call: ApiCall) -> ApiReply:
    await control.hand_over_ranges()
    return DONE


async def _take_over_ranges(control: RouterControl, call: ApiCall) -> ApiReply:
    peer = call.path_parameters["peer"]
    count = await control.take_over_ranges(peer, force=call.bool_argument("force"))
    return ApiReply(f"{count} IPs taken over from {peer}", {"peer": peer, "addresses": count})


async def _stop_router(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.stop(wipe=call.bool_argument("wipe"))
    return DONE


def api_operations(control: RouterControl) -> tuple[Operation, ...]:
    """Return the operations on peers."""
    return (
        Operation(
            "POST",
            "/connect",
            "Add targets to connect to",
            partial(_connect_peers, control),
            "nothing",
            openapi_tag="mesh",
            argument_specs=(
                ArgumentSpec("peer", ArgumentType.TEXTS, _PEERS, ("192.0.2.7:6783",)),
                ArgumentSpec("replace", ArgumentType.FLAG, "Replace all existing targets.", example=True),
            ),
        ),
        Operation(
            "POST",
            "/forget",
            "Remove targets",
            partial(_forget_peers, control),
            "nothing",
            openapi_tag="mesh",
            argument_specs=(ArgumentSpec("peer", ArgumentType.TEXTS, _PEERS, ("192.0.2.7:6783",), required=True),),
        ),
        Operation(
            "POST",
            "/invite",
            "Create a one-time invitation for a new host",
            partial(_create_invitation, control),
            "a secret token, and the address at which the new host reaches this host",
            openapi_tag="mesh",
        ),
        Operation(
            "DELETE",
            "/peer",
            "Hand the address space over to another peer",
            partial(_hand_over_ranges, control),
            "nothing",
            openapi_tag="mesh",
            timeout_s=WAIT_DEADLINE_S,
        ),
        Operation(
            "DELETE",
            "/peer/{peer}",
            "Take over the address space of a dead peer",
            partial(_take_over_ranges, control),
            "how many addresses were taken over",
            argument_specs=(
                ArgumentSpec(
                    "force", ArgumentType.FLAG, "Also remove a host that restarts or still carries traffic.", True
                ),
            ),
            openapi_tag="mesh",
            timeout_s=WAIT_DEADLINE_S,
        ),
        Operation(
            "POST",
            "/stop",
            "Stop this router",
            partial(_stop_router, control),
            "nothing, before the router has exited",
            openapi_tag="mesh",
            argument_specs=(
                ArgumentSpec(
                    "wipe",
                    ArgumentType.FLAG,
                    "Also remove its state, its bridge and everything else it created.",
                    example=False,
                ),
            ),
        ),
    )
