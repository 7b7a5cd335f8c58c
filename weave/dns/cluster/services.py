"""The data of a Kubernetes service that DNS needs, and the JSON document in which `weave-kube agent` sends it.

    {"namespace": "shop", "name": "web", "addresses": ["10.96.0.9"], "ports": [["http", "tcp", 80]],
     "external_name": "", "endpoints": [{"hostname": "web-0", "addresses": ["10.32.0.5"], "ports": [...]}]}

A service with many endpoints or ports is split into several documents with the same name and a `part` from 1 on. Names
are checked only here: every name in a `ClusterService` can be written into a DNS message.
"""

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from weave.defaults import MAX_PORT
from weave.dns.labels import is_valid_fqdn
from weave.dns.limits import MAX_SERVICE_RECORDS
from weave.errors import LocalError
from weave.model.addresses import IPAddress, parse_address
from weave.wire import WireError, expect_list, expect_map


@dataclass(frozen=True, slots=True)
class NamedPort:
    """A named port of a Kubernetes service or endpoint, from which an SRV record is built."""

    name: str
    protocol: str
    """`tcp`, `udp` or `sctp`."""
    number: int


@dataclass(frozen=True, slots=True)
class ServiceEndpoint:
    """A ready endpoint of a service, usually a pod."""

    hostname: str
    addresses: tuple[IPAddress, ...]
    ports: tuple[NamedPort, ...] = ()


@dataclass(frozen=True, slots=True)
class ClusterService:
    """The data of one Kubernetes service from which its DNS records are built."""

    namespace: str
    name: str
    cluster_ips: tuple[IPAddress, ...] = ()
    """The service's cluster IPs; empty for a headless service."""
    ports: tuple[NamedPort, ...] = ()
    external_name: str = ""
    """The target of the alias, with the final dot, for a service of type ExternalName; otherwise empty."""
    endpoints: tuple[ServiceEndpoint, ...] = ()
    """All endpoints of a headless service; for other services only the endpoints that have a hostname."""


@dataclass(frozen=True, slots=True)
class ServiceChanges:
    """A message that lists changed and deleted Kubernetes services. A full resync may span several messages."""

    changed: Mapping[str, tuple[ClusterService, bytes]]
    """Services by NAMESPACE/NAME or NAMESPACE/NAME/PART, each with the document to store."""
    errors_by_service: Mapping[str, str]
    """The validation error of each rejected service, by service key. The other services are still accepted."""
    deleted: tuple[str, ...]
    begins_resync: bool
    """Whether this message starts a full resync. Services that are absent from the whole resync are deleted."""
    ends_resync: bool


def parse_service_changes(data: bytes) -> ServiceChanges:
    """Parse a JSON update of Kubernetes services; raise `WireError` for bad JSON or an unnamed service."""
    try:
        fields = expect_map(json.loads(data), "a message about services")
    except (ValueError, RecursionError) as exc:
        raise WireError(f"the service update is not valid JSON: {exc}") from exc
    changed = {}
    refused = {}
    for document in expect_list(fields.get("changed") or [], "the list of changed services", max_len=len(data)):
        key = _service_key(document)
        kept = json.dumps(document, sort_keys=True, separators=(",", ":")).encode()
        try:
            changed[key] = parse_service(document), kept
        except WireError as exc:
            refused[key] = str(exc)
    gone = tuple(map(str, expect_list(fields.get("gone") or [], "the list of deleted services", max_len=len(data))))
    return ServiceChanges(
        changed, refused, gone, begins_resync=fields.get("begins") is True, ends_resync=fields.get("ends") is True
    )


def _service_key(document: object) -> str:
    """Return NAMESPACE/NAME for a Kubernetes service's JSON; append /PART for a later part of a large service."""
    fields = expect_map(document, "a service")
    words = [_parse_label(fields.get(name), "a service") for name in ("namespace", "name")]
    part = fields.get("part")
    return "/".join([*words, *([str(part)] if isinstance(part, int) and part else [])])


def parse_service(document: object) -> ClusterService:
    """Parse the JSON description of a Kubernetes service; raise `WireError` if it is invalid."""
    fields = expect_map(document, "a service")
    what = f"the service {str(fields.get('namespace'))[:64]}/{str(fields.get('name'))[:64]}"
    external = str(fields.get("external_name") or "").lower().rstrip(".")
    endpoints = expect_list(fields.get("endpoints") or [], f"the endpoints of {what}", max_len=MAX_SERVICE_RECORDS)
    service = ClusterService(
        namespace=_parse_label(fields.get("namespace"), what),
        name=_parse_label(fields.get("name"), what),
        cluster_ips=_parse_addresses(fields.get("addresses"), what),
        ports=_parse_ports(fields.get("ports"), what),
        external_name=_parse_name(f"{external}.", what) if external else "",
        endpoints=tuple(_parse_endpoint(endpoint, what) for endpoint in endpoints),
    )
    records = sum(len(endpoint.addresses) + len(endpoint.ports) for endpoint in service.endpoints)
    if records > MAX_SERVICE_RECORDS:
        raise WireError(f"{what} has {records} DNS records; the limit is {MAX_SERVICE_RECORDS}")
    return service


def _parse_endpoint(document: object, subject: str) -> ServiceEndpoint:
    fields = expect_map(document, f"an endpoint of {subject}")
    return ServiceEndpoint(
        _parse_label(fields.get("hostname"), subject),
        _parse_addresses(fields.get("addresses"), subject),
        _parse_ports(fields.get("ports"), subject),
    )


def _parse_ports(value: object, subject: str) -> tuple[NamedPort, ...]:
    return tuple(_parse_port(entry, subject) for entry in expect_list(value or [], f"the ports of {subject}"))


def _parse_port(value: object, subject: str) -> NamedPort:
    match value:
        case [str(name), str(protocol), int(number)] if 0 < number <= MAX_PORT:
            return NamedPort(_parse_label(name, subject), _parse_label(protocol, subject), number)
    raise WireError(f"{subject} has the invalid port {str(value)[:80]}; expected [name, protocol, number]")


def _parse_addresses(value: object, subject: str) -> tuple[IPAddress, ...]:
    try:
        addresses = {parse_address(str(entry)) for entry in expect_list(value or [], f"the addresses of {subject}")}
    except LocalError as exc:
        raise WireError(f"{subject}: {exc}") from exc
    return sorted_addresses(addresses)


def sorted_addresses(addresses: Iterable[IPAddress]) -> tuple[IPAddress, ...]:
    """Return addresses sorted, IPv4 first."""
    return tuple(sorted(addresses, key=lambda address: (address.version, address.packed)))


def _parse_label(value: object, subject: str) -> str:
    if not isinstance(value, str) or "." in value:
        raise WireError(f"{subject} has the name {str(value)[:80]!r}, which is not a single DNS label")
    return _parse_name(f"{value.lower()}.", subject).removesuffix(".")


def _parse_name(text: str, subject: str) -> str:
    if not is_valid_fqdn(text):
        raise WireError(f"{subject} has the name {text[:80]!r}, which is not a valid host name")
    return text
