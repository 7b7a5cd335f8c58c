"""Operations on addresses: allocate, claim, release, look up; the paths are those of Weave Net."""

from collections.abc import Sequence
from functools import partial

from weave.api.errors import FeatureDisabled, NotFound
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import DONE, ApiReply
from weave.model.addresses import IPInterface
from weave.router.control import RouterControl

LEGACY = ArgumentSpec(
    "check-alive", ArgumentType.FLAG, "For compatibility with old clients; has no effect.", example=True
)
_BY_IDENT = "/ip/{ident}"
_BY_SUBNET = "/ip/{ident}/{address}/{length}"


def _addresses_reply(addresses: Sequence[IPInterface]) -> ApiReply:
    texts = [str(address) for address in addresses]
    return ApiReply(" ".join(texts), {"addresses": texts})


async def _list_allocations(control: RouterControl, _call: ApiCall) -> ApiReply:
    owned = sorted(control.components.core.address_manager.ipam.owned().items())
    return ApiReply(
        json_value={
            "owned": [
                {"containerid": owner_id, "addrs": [str(address) for address in addresses]}
                for owner_id, addresses in owned
            ]
        }
    )


async def _lookup_address(control: RouterControl, call: ApiCall) -> ApiReply:
    subnet = call.subnet_from_url_path() if "address" in call.path_parameters else None
    addresses = control.components.core.address_manager.ipam.lookup(call.path_parameters["ident"], subnet)
    if not addresses:
        raise NotFound(f"{call.path_parameters['ident']} holds no address" + (f" in {subnet}" if subnet else ""))
    return _addresses_reply(addresses)


async def _allocate_address(control: RouterControl, call: ApiCall) -> ApiReply:
    subnet = call.subnet_from_url_path() if "address" in call.path_parameters else None
    address = await control.components.core.address_manager.ipam.allocate(call.path_parameters["ident"], subnet)
    return ApiReply(str(address), {"address": str(address)})


async def _claim_address(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.components.core.address_manager.claim(call.path_parameters["ident"], call.cidr_from_url_path())
    return DONE


async def _release_addresses(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.release(
        call.path_parameters["ident"], call.address_from_url_path() if "address" in call.path_parameters else None
    )
    return DONE


async def _wait_for_ipam_consensus(control: RouterControl, _call: ApiCall) -> ApiReply:
    await control.components.core.address_manager.ipam.prime()
    return DONE


async def _get_default_subnet(control: RouterControl, _call: ApiCall) -> ApiReply:
    ipam = control.report()["IPAM"]
    if ipam is None:
        raise FeatureDisabled("IPAM is disabled on this router (--ipalloc-range none)", router_option="--ipalloc-range")
    return ApiReply(ipam["DefaultSubnet"], {"default_subnet": ipam["DefaultSubnet"]})


def api_operations(control: RouterControl) -> tuple[Operation, ...]:
    """Return the operations on IP addresses."""
    return (*_allocation_operations(control), *_ring_operations(control))


def _allocation_operations(control: RouterControl) -> tuple[Operation, ...]:
    return (
        Operation(
            "GET",
            "/ip",
            "List the allocations of this host",
            partial(_list_allocations, control),
            "the addresses by owner",
            openapi_tag="addresses",
        ),
        Operation(
            "GET",
            _BY_IDENT,
            "List the addresses of one owner",
            partial(_lookup_address, control),
            "its addresses",
            openapi_tag="addresses",
        ),
        Operation(
            "GET",
            _BY_SUBNET,
            "List the addresses of one owner in a subnet",
            partial(_lookup_address, control),
            "its addresses",
            openapi_tag="addresses",
        ),
        Operation(
            "POST",
            _BY_IDENT,
            "Allocate an address of the default subnet",
            partial(_allocate_address, control),
            "the address; a repeated request gets the same address",
            argument_specs=(LEGACY,),
            openapi_tag="addresses",
            timeout_s=WAIT_DEADLINE_S,
            may_wait_for_peers=True,
        ),
        Operation(
            "POST",
            _BY_SUBNET,
            "Allocate an address of a subnet",
            partial(_allocate_address, control),
            "the address; a repeated request gets the same address",
            argument_specs=(LEGACY,),
            openapi_tag="addresses",
            timeout_s=WAIT_DEADLINE_S,
            may_wait_for_peers=True,
        ),
        Operation(
            "PUT",
            _BY_SUBNET,
            "Claim one address",
            partial(_claim_address, control),
            "nothing; 409 if another owner has it",
            argument_specs=(LEGACY,),
            openapi_tag="addresses",
            timeout_s=WAIT_DEADLINE_S,
            may_wait_for_peers=True,
        ),
        Operation(
            "DELETE",
            _BY_IDENT,
            "Release all addresses of one owner",
            partial(_release_addresses, control),
            "nothing",
            openapi_tag="addresses",
        ),
        Operation(
            "DELETE",
            "/ip/{ident}/{address}",
            "Release one address",
            partial(_release_addresses, control),
            "nothing",
            openapi_tag="addresses",
        ),
    )


def _ring_operations(control: RouterControl) -> tuple[Operation, ...]:
    return (
        Operation(
            "GET",
            "/ring",
            "Complete the initial allocation of the range",
            partial(_wait_for_ipam_consensus, control),
            "nothing",
            openapi_tag="addresses",
            timeout_s=WAIT_DEADLINE_S,
            may_wait_for_peers=True,
        ),
        Operation(
            "GET",
            "/ipinfo/defaultsubnet",
            "Get the default subnet",
            partial(_get_default_subnet, control),
            "the subnet",
            openapi_tag="addresses",
        ),
    )
