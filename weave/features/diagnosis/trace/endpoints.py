"""Resolve the source and destination arguments of a trace: addresses, hosts, pods, containers, services or names. Pure.

An argument may match several addresses: both address families, or all containers with one DNS name. The first pair in a
common subnet is chosen, or else the first pair of one address family, IPv4 before IPv6.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from weave.addresses import IPAddress, IPNetwork, ip_address, ip_interface, parse_address
from weave.api.errors import NotFound
from weave.api.report import EndpointReport, Report
from weave.api.services import ServiceReport, find_service
from weave.api.text.names import diagnose_name, full_name, is_in_cluster
from weave.api.trace import TraceEndReport
from weave.controllers.containers.addresses import EXPOSE_IDENT
from weave.errors import LocalError
from weave.labels import namespaced

THIS_HOST = "host"
"""The argument that refers to the local host."""
MIN_PREFIX_CHARACTERS = 3
"""The shortest prefix of a container id that is accepted, as in `weave ps`."""


@dataclass(frozen=True, slots=True)
class End:
    """The source or destination of a trace: one address of one interface."""

    arg: str
    address: IPAddress
    endpoint: EndpointReport | None
    """The container or host endpoint with this address; None if there is no such endpoint."""

    @property
    def network(self) -> IPNetwork | None:
        """Return the subnet of the address, as configured on the interface."""
        if self.endpoint is None:
            return None
        return next(found.network for found in map(ip_interface, self.endpoint["Addresses"])
                    if found.ip == self.address)

    @property
    def is_host(self) -> bool:
        """Return whether the address belongs to a host rather than a container."""
        return self.endpoint is not None and self.endpoint["ContainerID"] == EXPOSE_IDENT

    @property
    def is_local(self) -> bool:
        """Return whether the address is on this host."""
        return self.endpoint is not None and self.endpoint["Local"]

    @property
    def title(self) -> str:
        """Return the display name for messages."""
        if self.endpoint is None:
            return str(self.address)
        return self.endpoint["NickName"] if self.is_host else self.arg

    def report(self) -> TraceEndReport:
        """Return the JSON form for the API."""
        found = self.endpoint
        if found is None:
            return {"Word": self.arg, "Address": str(self.address), "ContainerID": "", "Interface": "", "MAC": "",
                    "Peer": "", "NickName": ""}
        return {"Word": self.arg, "Address": str(self.address), "ContainerID": found["ContainerID"],
                "Interface": found["Interface"], "MAC": found["MAC"], "Peer": found["Peer"],
                "NickName": found["NickName"]}


def find_ends(report: Report, source: str, destination: str) -> tuple[End, End]:
    """Resolve source and destination. Raise `LocalError` if no address pair is usable or the source is unknown."""
    senders, receivers = _find(report, source), _find(report, destination)
    pairs = [(src, dst) for src in senders for dst in receivers
             if src.address.version == dst.address.version and src.address != dst.address]
    if not pairs:
        if {end.address for end in senders} & {end.address for end in receivers}:
            raise LocalError(f"{source} and {destination} are the same endpoint; specify two different endpoints")
        raise LocalError(f"{source} and {destination} have no address family in common, so they cannot communicate")
    src, dst = min(pairs, key=lambda pair: (pair[0].network is None or pair[1].address not in pair[0].network,
                                            pair[0].address.version))
    if src.endpoint is None:
        raise NotFound(f"no container or host has the source address {src.address}; to list the addresses, run: `weave "
                       "status endpoints`")
    return src, dst


def alternatives(report: Report, chosen: End) -> list[End]:
    """Return the other endpoints that match the same user argument as `chosen`, in the same address family."""
    try:
        found = _find(report, chosen.arg)
    except LocalError:
        return []
    return [end for end in found if end.address.version == chosen.address.version and end.address != chosen.address]


def is_registered_here(report: Report, name: str) -> bool:
    """Return whether a name is in a domain for which weave DNS is authoritative."""
    dns = report["DNS"]
    full = f".{name.lower().rstrip('.')}."
    return dns is None or full.endswith(f".{dns['Domain']}") or is_in_cluster(dns, full[1:])


def at_address(report: Report, address: IPAddress, arg: str = "") -> End:
    """Return the trace endpoint (`End`) with this address."""
    prefix = f"{address}/"  # comparing texts is faster than parsing all addresses of all endpoints
    found = (row for row in report["Endpoints"] if any(text.startswith(prefix) for text in row["Addresses"]))
    return End(arg or str(address), address, next(found, None))


def is_known(report: Report, arg: str) -> bool:
    """Return whether an argument matches anything on the weave network."""
    try:
        return bool(_find(report, arg))
    except NotFound:
        return False


def _find(report: Report, arg: str) -> list[End]:
    """Return all matches for an argument, the best first. Raise `NotFound` if there is no match."""
    for candidates in (_by_service, _by_address, _by_host, _by_pod, _by_container, _by_name):
        found = list(candidates(report, arg))
        if not found and arg.endswith("."):
            found = list(candidates(report, arg[:-1]))
        if found:
            return found
    if any(arg in (peer["Name"], peer["NickName"]) for peer in report["Router"]["Peers"]):
        raise NotFound(f"the host {arg} has no address on the weave network; run `weave expose` on that host")
    if "." in arg and report["DNS"] is not None:
        if is_in_cluster(report["DNS"], full_name(report["DNS"], arg)):
            raise NotFound(f"{arg} is a Kubernetes service; specify one of its pods (NAMESPACE/POD) instead")
        raise NotFound(f"no address is known for {arg}. {' '.join(diagnose_name(report, arg).sentences[:2])}")
    raise NotFound(f"{arg!r} is not an address, host, pod, container or name on this network; to list them, run `weave "
                   "status endpoints` or `weave status dns`")


def service_of(report: Report, arg: str) -> ServiceReport | None:
    """Return the service that an argument refers to, by name or by address."""
    return find_service(report["Services"], arg, "" if report["DNS"] is None else report["DNS"]["Domain"])


def _by_service(report: Report, arg: str) -> Iterator[End]:
    """Yield the backends of a service, healthy backends first."""
    service = service_of(report, arg)
    if service is None:
        return
    if not service["Backends"]:
        raise NotFound(f"the service {service['Name']} has no backends; to see its selector, run `weave service ls`")
    for row in sorted(service["Backends"], key=lambda row: row["State"] != "up"):
        yield at_address(report, parse_address(row["Address"]), arg)


def _by_address(report: Report, arg: str) -> Iterator[End]:
    try:
        address = parse_address(arg)
    except LocalError:
        return
    yield at_address(report, address, arg)


def _by_host(report: Report, arg: str) -> Iterator[End]:
    for row in report["Endpoints"]:
        is_meant = row["Local"] if arg == THIS_HOST else arg in (row["Peer"], row["NickName"])
        if row["ContainerID"] == EXPOSE_IDENT and is_meant:
            yield from _ends(arg, row)
            return
    if arg == THIS_HOST:
        raise NotFound("this host has no address on the weave network; run `weave expose`")


def _by_pod(report: Report, arg: str) -> Iterator[End]:
    namespace, slash, name = arg.partition("/")
    if slash:
        for row in report["Endpoints"]:
            if (namespace, name) == namespaced(row["Labels"], row["ContainerID"]):
                yield from _ends(arg, row)


def _by_container(report: Report, arg: str) -> Iterator[End]:
    rows = [row for row in report["Endpoints"] if row["ContainerID"] == arg] or [
        row for row in report["Endpoints"]
        if len(arg) >= MIN_PREFIX_CHARACTERS and row["ContainerID"].startswith(arg)]
    containers = sorted({row["ContainerID"] for row in rows})
    if len(containers) > 1:
        raise LocalError(f"{len(containers)} containers match the prefix {arg}: {', '.join(containers[:5])}; use a "
                         "longer prefix")
    for row in rows:
        yield from _ends(arg, row)


def _by_name(report: Report, arg: str) -> Iterator[End]:
    dns = report["DNS"]
    if dns is None:
        return
    bare = arg.lower().rstrip(".")
    names = {bare, f"{bare}.{dns['Domain'].rstrip('.')}"}
    rows = [row for row in dns["Entries"] if row["Hostname"].lower().rstrip(".") in names]
    for row in sorted(rows, key=lambda row: not row["Reachable"]):
        yield at_address(report, ip_address(row["Address"]), arg)


def _ends(arg: str, row: EndpointReport) -> Iterator[End]:
    for address in map(ip_interface, row["Addresses"]):
        yield End(arg, address.ip, row)
