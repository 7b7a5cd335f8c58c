"""Operations on addresses: allocate, claim, release, look up; the paths are those of Weave Net."""

from collections.abc import Sequence

from weave.api.errors import FeatureDisabled, NotFound
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.model.addresses import IPInterface
from weave.router.control import RouterControl

LEGACY = ArgumentSpec(
    "check-alive", ArgumentType.FLAG, "For compatibility with old clients; has no effect.", example=True
)
_BY_IDENT = "/ip/{ident}"
_BY_SUBNET = "/ip/{ident}/{address}/{length}"
_ALLOCATED = "the address; a repeated request gets the same address"
_api = OperationTable[RouterControl]("addresses")


def _addresses_reply(addresses: Sequence[IPInterface]) -> ApiReply:
    texts = [str(address) for address in addresses]
    return ApiReply(" ".join(texts), {"addresses": texts})


@_api.route("GET", "/ip", "List the allocations of this host", "the addresses by owner")
async def _list_allocations(control: RouterControl, _call: ApiCall) -> ApiReply:
    allocations = sorted(control.components.core.address_manager.ipam.owned().items())
    rows = [{"containerid": owner_id, "addrs": list(map(str, addresses))} for owner_id, addresses in allocations]
    return ApiReply(json_value={"owned": rows})


@_api.route("GET", _BY_IDENT, "List the addresses of one owner", "its addresses")
@_api.route("GET", _BY_SUBNET, "List the addresses of one owner in a subnet", "its addresses")
async def _lookup_address(control: RouterControl, call: ApiCall) -> ApiReply:
    subnet = call.subnet_from_url_path() if "address" in call.path_parameters else None
    addresses = control.components.core.address_manager.ipam.lookup(call.path_parameters["ident"], subnet)
    if not addresses:
        raise NotFound(f"{call.path_parameters['ident']} holds no address" + (f" in {subnet}" if subnet else ""))
    return _addresses_reply(addresses)


@_api.route("POST", _BY_IDENT, "Allocate an address of the default subnet", _ALLOCATED, LEGACY, may_wait_for_peers=True)
@_api.route("POST", _BY_SUBNET, "Allocate an address of a subnet", _ALLOCATED, LEGACY, may_wait_for_peers=True)
async def _allocate_address(control: RouterControl, call: ApiCall) -> ApiReply:
    subnet = call.subnet_from_url_path() if "address" in call.path_parameters else None
    address = await control.components.core.address_manager.ipam.allocate(call.path_parameters["ident"], subnet)
    return ApiReply(str(address), {"address": str(address)})


@_api.route(
    "PUT", _BY_SUBNET, "Claim one address", "nothing; 409 if another owner has it", LEGACY, may_wait_for_peers=True
)
async def _claim_address(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.components.core.address_manager.claim(call.path_parameters["ident"], call.cidr_from_url_path())
    return DONE


@_api.route("DELETE", _BY_IDENT, "Release all addresses of one owner", "nothing")
@_api.route("DELETE", "/ip/{ident}/{address}", "Release one address", "nothing")
async def _release_addresses(control: RouterControl, call: ApiCall) -> ApiReply:
    address = call.address_from_url_path() if "address" in call.path_parameters else None
    await control.release(call.path_parameters["ident"], address)
    return DONE


@_api.route("GET", "/ring", "Complete the initial allocation of the range", "nothing", may_wait_for_peers=True)
async def _wait_for_ipam_consensus(control: RouterControl, _call: ApiCall) -> ApiReply:
    await control.components.core.address_manager.ipam.prime()
    return DONE


@_api.route("GET", "/ipinfo/defaultsubnet", "Get the default subnet", "the subnet")
async def _get_default_subnet(control: RouterControl, _call: ApiCall) -> ApiReply:
    ipam = control.report()["IPAM"]
    if ipam is None:
        raise FeatureDisabled("IPAM is disabled on this router (--ipalloc-range none)", router_option="--ipalloc-range")
    return ApiReply(ipam["DefaultSubnet"], {"default_subnet": ipam["DefaultSubnet"]})


api_operations = _api.bind
