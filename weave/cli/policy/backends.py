"""Resolve services to their backends. Network policy and recorded flows refer to backends, not to services."""

import socket
from collections.abc import Sequence
from typing import cast

from weave.api.client import Refused, Unreachable
from weave.api.clusters import joined_cluster_name_for_ip
from weave.api.exports import ServiceImportListReport
from weave.api.monitoring.workloads import endpoint_ips
from weave.api.text.names import diagnose_name, joined_cluster_for_dns_name
from weave.api.traffic.services import ServiceReport, backend_addresses, find_port, find_service
from weave.cli.common import router_client
from weave.cli.containers.workloads import find_workload_endpoints
from weave.config.options import DEFAULT_DNS_DOMAIN
from weave.errors import LocalError
from weave.model.addresses import IPAddress, ip_address, is_address
from weave.npc.explain.endpoints import parse_port


def resolve_service_backend(argument: str, port: str | None) -> tuple[str, str | None]:
    """Resolve a service name and port to the IP and target port of one backend.

    If `argument` does not name a service, return `argument` and `port` unchanged.
    """
    service = _find_service(_fetch_services(), argument)
    if service is None:
        return argument, port
    backends = sorted(service["Backends"], key=lambda row: row["State"] != "up")
    if not backends:
        raise LocalError(f"the service {service['Name']} has no backends; `weave service ls` shows its selector")
    protocol, number = (None, 0) if port is None else parse_port(port)
    if protocol is None and port is not None:
        return backends[0]["Address"], port
    service_port = find_port(service, "" if protocol is None else protocol.value.lower(), number)
    return backends[0]["Address"], f"{service_port.protocol}/{service_port.target_port}"


def resolve_own_name(name: str) -> list[str]:
    """Return the IPs with which weave answers a domain name; none for a name of the upstream servers."""
    try:
        return cast("dict[str, list[str]]", router_client().request_json("GET", "lookup", name))["addresses"]
    except Refused, Unreachable:
        return []


def resolve_external_name(name: str) -> list[IPAddress]:
    """Return the IPs of a domain name from this host's resolver; none if the lookup fails."""
    try:
        answers = socket.getaddrinfo(f"{name}.", None, type=socket.SOCK_STREAM)
    except socket.gaierror, UnicodeError:
        return []
    return [ip_address(str(sockaddr[0])) for *_, sockaddr in answers]


def resolve_remote_cluster_ip(argument: str, *, prefers_ipv6: bool) -> str:
    """Resolve the name of a container in another cluster to its IP. Return any other argument unchanged.

    Raise `LocalError` if `argument` names an imported service, or an unknown container of another cluster.
    """
    if (
        is_address(argument)
        or "/" in argument
        or not (clusters := (report := router_client().report()).get("Clusters"))
    ):
        return argument
    try:
        addresses = cast("dict[str, list[str]]", router_client().request_json("GET", "lookup", argument))["addresses"]
    except Refused as exc:
        if joined_cluster_for_dns_name(report, argument):
            raise LocalError(diagnose_name(report, argument).messages[0]) from exc
        return argument
    address = min(addresses, key=lambda text: (":" in text) != prefers_ipv6)
    if joined_cluster_name_for_ip(clusters, ip_address(address)):
        return address
    for service in cast("ServiceImportListReport", router_client().request_json("GET", "imports"))["Services"]:
        if address in service["Addresses"]:
            raise LocalError(
                f"{argument} is the imported service {service['Name']}, and policy applies to its backends; "
                "specify the name or the IP of a backend"
            )
    return argument


def expand_services_to_backends(arguments: Sequence[str]) -> list[str]:
    """Replace each service by the names and addresses of its backends, and add the addresses of each workload."""
    services = _fetch_services() if arguments else []
    resolved = [(word, _find_service(services, word)) for word in arguments]
    return [
        backend
        for word, service in resolved
        for backend in ([word, *_workload_addresses(word)] if service is None else sorted(backend_addresses(service)))
    ]


def _workload_addresses(argument: str) -> list[str]:
    return [address for endpoint in find_workload_endpoints(argument) for address in endpoint_ips(endpoint)]


def resolve_to_selector_or_ip(argument: str) -> str:
    """Resolve a service name to its backend selector, and a workload to one of its IPs. Keep any other argument."""
    service = _find_service(_fetch_services(), argument) if argument else None
    if service is None:
        return next(iter(_workload_addresses(argument)), argument)
    return service["Of"].removeprefix("label:")


def _find_service(services: Sequence[ServiceReport], argument: str) -> ServiceReport | None:
    return find_service(services, argument, DEFAULT_DNS_DOMAIN)


def _fetch_services() -> list[ServiceReport]:
    """Return all services; empty if no router runs."""
    try:
        return cast("list[ServiceReport]", router_client().request_json("GET", "service"))
    except Unreachable:
        return []
