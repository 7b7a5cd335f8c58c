"""API operations that register, remove and resolve DNS names, and return the DNS server's address."""

from functools import partial

from weave.api.errors import FeatureDisabled, NotFound
from weave.api.report import DnsReport
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import DONE, ApiReply
from weave.router.control import RouterControl
from weave.router.routes.addresses import LEGACY


def _require_dns_report(control: RouterControl) -> DnsReport:
    dns = control.report()["DNS"]
    if dns is None:
        raise FeatureDisabled("this router runs without DNS (--no-dns)", router_option="--no-dns")
    return dns


async def _get_dns_domain(control: RouterControl, _call: ApiCall) -> ApiReply:
    domain = _require_dns_report(control)["Domain"]
    return ApiReply(domain, {"domain": domain})


async def _get_dns_server_address(control: RouterControl, _call: ApiCall) -> ApiReply:
    host = _require_dns_report(control)["Address"].rpartition(":")[0].strip("[]")
    return ApiReply(host, {"address": host})


async def _ensure_dns_server_address(control: RouterControl, _call: ApiCall) -> ApiReply:
    _require_dns_report(control)
    address = str(await control.ensure_dns_server_address())
    return ApiReply(address, {"address": address})


async def _get_dns_server_address_and_port(control: RouterControl, _call: ApiCall) -> ApiReply:
    address = _require_dns_report(control)["Address"]
    return ApiReply(address, {"address": address})


async def _list_records(control: RouterControl, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=list(_require_dns_report(control)["Entries"]))


async def _resolve_name(control: RouterControl, call: ApiCall) -> ApiReply:
    _require_dns_report(control)
    name = call.path_parameters["name"]
    addresses = [str(address) for address in control.components.core.name_registrar.resolve(name)]
    if not addresses:
        raise NotFound(f"no address is known for {name}; `weave status dns` lists the names")
    return ApiReply("\n".join(addresses) + "\n", {"name": name, "addresses": addresses})


async def _add_dns_name(control: RouterControl, call: ApiCall) -> ApiReply:
    fqdn = call.text_argument("fqdn")
    assert fqdn is not None
    await control.add_dns_name(call.path_parameters["container"], fqdn, call.address_from_url_path())
    return DONE


async def _remove_dns_name(control: RouterControl, call: ApiCall) -> ApiReply:
    address = call.address_from_url_path() if "address" in call.path_parameters else None
    await control.remove_dns_name(call.path_parameters.get("container"), call.text_argument("fqdn"), address)
    return DONE


async def _update_kube_service_dns(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.components.core.kube_service_dns.apply_service_changes(call.body)
    return DONE


_FQDN = ArgumentSpec("fqdn", ArgumentType.TEXT, "Only this name.", "c1.weave.local.")
_ONE = "/name/{container}/{address}"
_REMOVED = "nothing, even if no name matched"


def api_operations(control: RouterControl) -> tuple[Operation, ...]:
    """Return the operations on DNS names."""
    return (*_server_operations(control), *_record_operations(control))


def _server_operations(control: RouterControl) -> tuple[Operation, ...]:
    return (
        Operation(
            "GET",
            "/domain",
            "Get the weave DNS domain",
            partial(_get_dns_domain, control),
            "the domain",
            openapi_tag="names",
        ),
        Operation(
            "GET",
            "/dns-address",
            "Get the address of the DNS server",
            partial(_get_dns_server_address, control),
            "its address",
            openapi_tag="names",
        ),
        Operation(
            "POST",
            "/dns-address",
            "Start the DNS server at a bridge address",
            partial(_ensure_dns_server_address, control),
            "its address",
            openapi_tag="names",
            timeout_s=WAIT_DEADLINE_S,
            may_wait_for_peers=True,
        ),
        Operation(
            "GET",
            "/dns-address-port",
            "Get the address of the DNS server",
            partial(_get_dns_server_address_and_port, control),
            "its address and port",
            openapi_tag="names",
        ),
    )


def _record_operations(control: RouterControl) -> tuple[Operation, ...]:
    return (
        Operation(
            "GET",
            "/name",
            "List all DNS names",
            partial(_list_records, control),
            "a list of names as in the report",
            openapi_tag="names",
        ),
        Operation(
            "GET",
            "/lookup/{name}",
            "Look up a DNS name",
            partial(_resolve_name, control),
            "its addresses, one a line",
            openapi_tag="names",
        ),
        Operation(
            "PUT",
            _ONE,
            "Register a name",
            partial(_add_dns_name, control),
            "nothing",
            openapi_tag="names",
            argument_specs=(
                ArgumentSpec(
                    "fqdn", ArgumentType.TEXT, "The name; the domain is optional.", "c1.weave.local.", required=True
                ),
                LEGACY,
            ),
        ),
        Operation(
            "POST",
            "/services",
            "Sync the DNS names of Kubernetes services",
            partial(_update_kube_service_dns, control),
            "nothing",
            openapi_tag="names",
            takes_raw_body=True,
        ),
        Operation(
            "DELETE",
            "/name",
            "Remove names",
            partial(_remove_dns_name, control),
            _REMOVED,
            openapi_tag="names",
            argument_specs=(ArgumentSpec("fqdn", ArgumentType.TEXT, "The name.", "c1.weave.local.", required=True),),
        ),
        Operation(
            "DELETE",
            "/name/{container}",
            "Remove the names of a container",
            partial(_remove_dns_name, control),
            _REMOVED,
            openapi_tag="names",
            argument_specs=(_FQDN,),
        ),
        Operation(
            "DELETE",
            _ONE,
            "Remove the names of a container with this address",
            partial(_remove_dns_name, control),
            _REMOVED,
            openapi_tag="names",
            argument_specs=(_FQDN,),
        ),
    )
