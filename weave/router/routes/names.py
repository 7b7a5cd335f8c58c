"""API operations that register, remove and resolve DNS names, and return the DNS server's address."""

from weave.api.errors import FeatureDisabled, NotFound
from weave.api.report import DnsReport
from weave.api.server.operations import ApiCall, ArgumentSpec, ArgumentType, OperationTable
from weave.api.server.replies import DONE, ApiReply
from weave.router.control import RouterControl
from weave.router.routes.addresses import LEGACY

_FQDN = ArgumentSpec("fqdn", ArgumentType.TEXT, "Only this name.", "c1.weave.local.")
_ONE = "/name/{container}/{address}"
_REMOVED = "nothing, even if no name matched"
_api = OperationTable[RouterControl]("names")


def _require_dns_report(control: RouterControl) -> DnsReport:
    dns = control.report()["DNS"]
    if dns is None:
        raise FeatureDisabled("this router runs without DNS (--no-dns)", router_option="--no-dns")
    return dns


@_api.route("GET", "/domain", "Get the weave DNS domain", "the domain")
async def _get_dns_domain(control: RouterControl, _call: ApiCall) -> ApiReply:
    domain = _require_dns_report(control)["Domain"]
    return ApiReply(domain, {"domain": domain})


@_api.route("GET", "/dns-address", "Get the address of the DNS server", "its address")
async def _get_dns_server_address(control: RouterControl, _call: ApiCall) -> ApiReply:
    host = _require_dns_report(control)["Address"].rpartition(":")[0].strip("[]")
    return ApiReply(host, {"address": host})


@_api.route("POST", "/dns-address", "Start the DNS server at a bridge address", "its address", may_wait_for_peers=True)
async def _ensure_dns_server_address(control: RouterControl, _call: ApiCall) -> ApiReply:
    _require_dns_report(control)
    address = str(await control.ensure_dns_server_address())
    return ApiReply(address, {"address": address})


@_api.route("GET", "/dns-address-port", "Get the address of the DNS server", "its address and port")
async def _get_dns_server_address_and_port(control: RouterControl, _call: ApiCall) -> ApiReply:
    address = _require_dns_report(control)["Address"]
    return ApiReply(address, {"address": address})


@_api.route("GET", "/name", "List all DNS names", "a list of names as in the report")
async def _list_records(control: RouterControl, _call: ApiCall) -> ApiReply:
    return ApiReply(json_value=list(_require_dns_report(control)["Entries"]))


@_api.route("GET", "/lookup/{name}", "Look up a DNS name", "its addresses, one a line")
async def _resolve_name(control: RouterControl, call: ApiCall) -> ApiReply:
    _require_dns_report(control)
    name = call.path_parameters["name"]
    addresses = [str(address) for address in control.components.core.name_registrar.resolve(name)]
    if not addresses:
        raise NotFound(f"no address is known for {name}; `weave status dns` lists the names")
    return ApiReply("\n".join(addresses) + "\n", {"name": name, "addresses": addresses})


@_api.route(
    "PUT",
    _ONE,
    "Register a name",
    "nothing",
    ArgumentSpec("fqdn", ArgumentType.TEXT, "The name; the domain is optional.", "c1.weave.local.", required=True),
    LEGACY,
)
async def _add_dns_name(control: RouterControl, call: ApiCall) -> ApiReply:
    fqdn = call.text_argument("fqdn")
    assert fqdn is not None
    await control.add_dns_name(call.path_parameters["container"], fqdn, call.address_from_url_path())
    return DONE


@_api.route("POST", "/services", "Sync the DNS names of Kubernetes services", "nothing", takes_raw_body=True)
async def _update_kube_service_dns(control: RouterControl, call: ApiCall) -> ApiReply:
    await control.components.core.kube_service_dns.apply_service_changes(call.body)
    return DONE


@_api.route(
    "DELETE",
    "/name",
    "Remove names",
    _REMOVED,
    ArgumentSpec("fqdn", ArgumentType.TEXT, "The name.", "c1.weave.local.", required=True),
)
@_api.route("DELETE", "/name/{container}", "Remove the names of a container", _REMOVED, _FQDN)
@_api.route("DELETE", _ONE, "Remove the names of a container with this address", _REMOVED, _FQDN)
async def _remove_dns_name(control: RouterControl, call: ApiCall) -> ApiReply:
    address = call.address_from_url_path() if "address" in call.path_parameters else None
    await control.remove_dns_name(call.path_parameters.get("container"), call.text_argument("fqdn"), address)
    return DONE


api_operations = _api.bind
