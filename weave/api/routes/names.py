"""API operations that register, remove and resolve DNS names, and return the DNS server's address."""

from weave.api.errors import FeatureDisabled, NotFound
from weave.api.report import DnsReport
from weave.api.routes.addresses import LEGACY
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, ArgumentSpec, ArgumentType, Operation
from weave.api.server.replies import DONE, ApiReply


def _require_dns_report(call: ApiCall) -> DnsReport:
    dns = call.control.report()["DNS"]
    if dns is None:
        raise FeatureDisabled("this router runs without DNS (--no-dns)", router_option="--no-dns")
    return dns


async def _get_dns_domain(call: ApiCall) -> ApiReply:
    domain = _require_dns_report(call)["Domain"]
    return ApiReply(domain, {"domain": domain})


async def _get_dns_server_address(call: ApiCall) -> ApiReply:
    host = _require_dns_report(call)["Address"].rpartition(":")[0].strip("[]")
    return ApiReply(host, {"address": host})


async def _ensure_dns_server_address(call: ApiCall) -> ApiReply:
    _require_dns_report(call)
    address = str(await call.control.ensure_dns_server_address())
    return ApiReply(address, {"address": address})


async def _get_dns_server_address_and_port(call: ApiCall) -> ApiReply:
    address = _require_dns_report(call)["Address"]
    return ApiReply(address, {"address": address})


async def _list_records(call: ApiCall) -> ApiReply:
    return ApiReply(json_value=list(_require_dns_report(call)["Entries"]))


async def _resolve_name(call: ApiCall) -> ApiReply:
    _require_dns_report(call)
    name = call.path_parameters["name"]
    addresses = [str(address) for address in call.components.name_registrar.resolve(name)]
    if not addresses:
        raise NotFound(f"no address is known for {name}; `weave status dns` lists the names")
    return ApiReply("\n".join(addresses) + "\n", {"name": name, "addresses": addresses})


async def _add_dns_name(call: ApiCall) -> ApiReply:
    fqdn = call.text_argument("fqdn")
    assert fqdn is not None
    await call.control.add_dns_name(call.path_parameters["container"], fqdn, call.address_from_url_path())
    return DONE


async def _remove_dns_name(call: ApiCall) -> ApiReply:
    address = call.address_from_url_path() if "address" in call.path_parameters else None
    await call.control.remove_dns_name(call.path_parameters.get("container"), call.text_argument("fqdn"), address)
    return DONE


async def _update_kube_service_dns(call: ApiCall) -> ApiReply:
    await call.components.kube_service_dns.apply_service_changes(call.body)
    return DONE


_FQDN = ArgumentSpec("fqdn", ArgumentType.TEXT, "Only this name.", "c1.weave.local.")
_ONE = "/name/{container}/{address}"
_REMOVED = "nothing, even if no name matched"
OPERATIONS = (
    Operation("GET", "/domain", "Get the weave DNS domain", _get_dns_domain, "the domain", openapi_tag="names"),
    Operation(
        "GET",
        "/dns-address",
        "Get the address of the DNS server",
        _get_dns_server_address,
        "its address",
        openapi_tag="names",
    ),
    Operation(
        "POST",
        "/dns-address",
        "Start the DNS server at a bridge address",
        _ensure_dns_server_address,
        "its address",
        openapi_tag="names",
        timeout_s=WAIT_DEADLINE_S,
        may_wait_for_peers=True,
    ),
    Operation(
        "GET",
        "/dns-address-port",
        "Get the address of the DNS server",
        _get_dns_server_address_and_port,
        "its address and port",
        openapi_tag="names",
    ),
    Operation(
        "GET", "/name", "List all DNS names", _list_records, "a list of names as in the report", openapi_tag="names"
    ),
    Operation(
        "GET", "/lookup/{name}", "Look up a DNS name", _resolve_name, "its addresses, one a line", openapi_tag="names"
    ),
    Operation(
        "PUT",
        _ONE,
        "Register a name",
        _add_dns_name,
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
        _update_kube_service_dns,
        "nothing",
        openapi_tag="names",
        takes_raw_body=True,
    ),
    Operation(
        "DELETE",
        "/name",
        "Remove names",
        _remove_dns_name,
        _REMOVED,
        openapi_tag="names",
        argument_specs=(ArgumentSpec("fqdn", ArgumentType.TEXT, "The name.", "c1.weave.local.", required=True),),
    ),
    Operation(
        "DELETE",
        "/name/{container}",
        "Remove the names of a container",
        _remove_dns_name,
        _REMOVED,
        openapi_tag="names",
        argument_specs=(_FQDN,),
    ),
    Operation(
        "DELETE",
        _ONE,
        "Remove the names of a container with this address",
        _remove_dns_name,
        _REMOVED,
        openapi_tag="names",
        argument_specs=(_FQDN,),
    ),
)
