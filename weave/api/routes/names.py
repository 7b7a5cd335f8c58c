"""API operations that register, remove and resolve DNS names, and return the DNS server's address."""

from weave.api.errors import FeatureOff, NotFound
from weave.api.report import DnsReport
from weave.api.routes.addresses import LEGACY
from weave.api.server.operations import WAIT_DEADLINE_S, ApiCall, Field, FieldShape, Operation
from weave.api.server.replies import DONE, ApiReply


def _dns(call: ApiCall) -> DnsReport:
    dns = call.control.report()["DNS"]
    if dns is None:
        raise FeatureOff("this router runs without DNS (--no-dns)")
    return dns


async def _domain(call: ApiCall) -> ApiReply:
    domain = _dns(call)["Domain"]
    return ApiReply(domain, {"domain": domain})


async def _address(call: ApiCall) -> ApiReply:
    host = _dns(call)["Address"].rpartition(":")[0].strip("[]")
    return ApiReply(host, {"address": host})


async def _serve(call: ApiCall) -> ApiReply:
    _dns(call)
    address = str(await call.control.name_service())
    return ApiReply(address, {"address": address})


async def _address_and_port(call: ApiCall) -> ApiReply:
    address = _dns(call)["Address"]
    return ApiReply(address, {"address": address})


async def _entries(call: ApiCall) -> ApiReply:
    return ApiReply(value=list(_dns(call)["Entries"]))


async def _lookup(call: ApiCall) -> ApiReply:
    _dns(call)
    name = call.path["name"]
    addresses = [str(address) for address in call.components.name_registrar.resolve(name)]
    if not addresses:
        raise NotFound(f"no address is known for {name}; `weave status dns` lists the names")
    return ApiReply("\n".join(addresses) + "\n", {"name": name, "addresses": addresses})


async def _add(call: ApiCall) -> ApiReply:
    fqdn = call.text("fqdn")
    assert fqdn is not None
    await call.components.name_registrar.add(call.path["container"], fqdn, call.path_address())
    return DONE


async def _remove(call: ApiCall) -> ApiReply:
    address = call.path_address() if "address" in call.path else None
    await call.control.remove_name(call.path.get("container"), call.text("fqdn"), address)
    return DONE


async def _services(call: ApiCall) -> ApiReply:
    await call.components.service_names.update(call.body)
    return DONE


_FQDN = Field("fqdn", FieldShape.TEXT, "Only this name.", "c1.weave.local.")
_ONE = "/name/{container}/{address}"
_REMOVED = "nothing, even if no name matched"
OPERATIONS = (
    Operation("GET", "/domain", "Get the weave DNS domain", _domain, "the domain", subject="names"),
    Operation("GET", "/dns-address", "Get the address of the DNS server", _address, "its address", subject="names"),
    Operation(
        "POST",
        "/dns-address",
        "Start the DNS server at a bridge address",
        _serve,
        "its address",
        subject="names",
        deadline_s=WAIT_DEADLINE_S,
        may_wait=True,
    ),
    Operation(
        "GET",
        "/dns-address-port",
        "Get the address of the DNS server",
        _address_and_port,
        "its address and port",
        subject="names",
    ),
    Operation("GET", "/name", "List all DNS names", _entries, "a list of names as in the report", subject="names"),
    Operation("GET", "/lookup/{name}", "Look up a DNS name", _lookup, "its addresses, one a line", subject="names"),
    Operation(
        "PUT",
        _ONE,
        "Register a name",
        _add,
        "nothing",
        subject="names",
        fields=(
            Field("fqdn", FieldShape.TEXT, "The name; the domain is optional.", "c1.weave.local.", required=True),
            LEGACY,
        ),
    ),
    Operation(
        "POST",
        "/services",
        "Sync the DNS names of Kubernetes services",
        _services,
        "nothing",
        subject="names",
        takes_raw_body=True,
    ),
    Operation(
        "DELETE",
        "/name",
        "Remove names",
        _remove,
        _REMOVED,
        subject="names",
        fields=(Field("fqdn", FieldShape.TEXT, "The name.", "c1.weave.local.", required=True),),
    ),
    Operation(
        "DELETE",
        "/name/{container}",
        "Remove the names of a container",
        _remove,
        _REMOVED,
        subject="names",
        fields=(_FQDN,),
    ),
    Operation(
        "DELETE",
        _ONE,
        "Remove the names of a container with this address",
        _remove,
        _REMOVED,
        subject="names",
        fields=(_FQDN,),
    ),
)
