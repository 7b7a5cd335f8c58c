"""API operations on the mesh and the router: peer addresses, invitations, IPAM ranges of peers, shutdown."""

from dataclasses import asdict

from weave.api.presence import RMPEER_DEADLINE_S
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.router.control import RouterControl

_PEERS = "Hosts as name or address, optionally with :port."
_api = OperationTable[RouterControl]("mesh")


@_api.route(
    "POST",
    "/connect",
    "Add targets to connect to",
    "nothing",
    ArgumentSpec("peer", ArgumentType.TEXTS, _PEERS, ("192.0.2.7:6783",)),
    ArgumentSpec("replace", ArgumentType.FLAG, "Replace all existing targets.", example=True),
)
async def _connect_peers(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.connect(call.list_argument("peer"), replace=call.bool_argument("replace"))
    return DONE


@_api.route(
    "POST",
    "/forget",
    "Remove targets",
    "nothing",
    ArgumentSpec("peer", ArgumentType.TEXTS, _PEERS, ("192.0.2.7:6783",), required=True),
)
async def _forget_peers(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.forget_peer_targets(call.list_argument("peer"))
    return DONE


@_api.route(
    "POST",
    "/invite",
    "Create a one-time invitation for a new host",
    "a secret token, and the address at which the new host reaches this host",
)
async def _create_invitation(control: RouterControl, _call: ApiCall) -> ApiReply:
    invitation = control.components.create_invitation()
    return ApiReply(invitation.token, asdict(invitation))


@_api.route("DELETE", "/peer", "Hand the address space over to another peer", "nothing", timeout_s=WAIT_DEADLINE_S)
async def _hand_over_ranges(control: RouterControl, _call: ApiCall) -> ApiReply:
    await control.hand_over_ranges()
    return DONE


@_api.route(
    "DELETE",
    "/peer/{peer}",
    "Take over the address space of a dead peer",
    "how many addresses were taken over",
    ArgumentSpec("force", ArgumentType.FLAG, "Also remove a host that restarts or still carries traffic.", True),
    timeout_s=RMPEER_DEADLINE_S,
    may_wait_for_peers=True,
)
async def _take_over_ranges(control: RouterControl, call: ApiCall) -> ApiReply:
    peer = call.path_parameters["peer"]
    count = await control.take_over_ranges(peer, force=call.bool_argument("force"))
    return ApiReply(f"{count} IPs taken over from {peer}", {"peer": peer, "addresses": count})


@_api.route(
    "POST",
    "/stop",
    "Stop this router",
    "nothing, before the router has exited",
    ArgumentSpec(
        "wipe", ArgumentType.FLAG, "Also remove its state, its bridge and everything else it created.", example=False
    ),
)
async def _stop_router(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.stop(wipe=call.bool_argument("wipe"))
    return DONE


api_operations = _api.bind
