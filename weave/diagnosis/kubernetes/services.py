"""Decide from a Service and its EndpointSlices where kube-proxy sends a connection, or why it cannot. No I/O."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.trace.path import TracedFlow
from weave.kube.resource import Object, as_list, as_mapping, as_text, metadata
from weave.model.addresses import IPAddress, ip_address, is_address

MAX_LISTED = 3
"""The maximum number of endpoints that a finding names."""


class ServicePort(NamedTuple):
    """A port of a Service. EndpointSlices refer to the port by its name."""

    name: str
    flow: TracedFlow
    target: str


class ServiceEndpoint(NamedTuple):
    """An endpoint of an EndpointSlice."""

    address: IPAddress
    display_name: str
    node: str
    ports_by_name: Mapping[str, int]
    is_ready: bool
    is_serving: bool
    """The endpoint passes its readiness probe, although it may be terminating."""
    is_terminating: bool


@dataclass(frozen=True, slots=True)
class KubeService:
    """The fields of a Service that decide where its connections go."""

    namespace: str
    name: str
    cluster_ips: Sequence[IPAddress]
    ports: Sequence[ServicePort]
    selector: str
    is_node_local: bool
    endpoints: Sequence[ServiceEndpoint] = ()

    @property
    def key(self) -> str:
        """Return `namespace/name`."""
        return f"{self.namespace}/{self.name}"

    def has_dns_name(self, name: str, client_namespace: str) -> bool:
        """Return whether a pod in a namespace means this Service by a name."""
        labels = name.lower().rstrip(".").split(".")
        return [*labels, client_namespace][:2] == [self.name, self.namespace] and labels[2:3] in ([], ["svc"])


def parse_service(service: Object) -> KubeService | None:
    """Return a Service without its endpoints; None for an ExternalName, which is only a DNS record."""
    spec, meta = as_mapping(service.get("spec")), metadata(service)
    if spec.get("type") == "ExternalName":
        return None
    ports = [
        ServicePort(
            as_text(port.get("name")),
            TracedFlow(as_text(port.get("protocol")).lower() or "tcp", number, is_explicit_port=True),
            str(port.get("targetPort", number)),
        )
        for port, number in _list_ports(spec)
    ]
    return KubeService(
        as_text(meta.get("namespace")),
        as_text(meta.get("name")),
        _parse_addresses(spec.get("clusterIPs") or [spec.get("clusterIP")]),
        ports,
        ",".join(f"{key}={value}" for key, value in as_mapping(spec.get("selector")).items()),
        is_node_local=spec.get("internalTrafficPolicy") == "Local",
    )


def parse_endpoints(endpoint_slice: Object) -> Iterator[ServiceEndpoint]:
    """Yield the endpoints of an EndpointSlice. Like kube-proxy, use only the first address of each endpoint."""
    ports = {as_text(port.get("name")): number for port, number in _list_ports(endpoint_slice)}
    for endpoint in map(as_mapping, as_list(endpoint_slice.get("endpoints"))):
        conditions = as_mapping(endpoint.get("conditions"))
        for address in _parse_addresses(endpoint.get("addresses"))[:1]:
            yield ServiceEndpoint(
                address,
                as_text(as_mapping(endpoint.get("targetRef")).get("name")) or str(address),
                as_text(endpoint.get("nodeName")),
                ports,
                is_ready=conditions.get("ready") is not False,
                is_serving=conditions.get("serving") is True,
                is_terminating=conditions.get("terminating") is True,
            )


def _list_ports(owner: Object) -> Iterable[tuple[Object, int]]:
    ports = map(as_mapping, as_list(owner.get("ports")))
    return [(port, number) for port in ports if isinstance(number := port.get("port"), int)]


def _parse_addresses(values: object) -> list[IPAddress]:
    return [*map(ip_address, filter(is_address, map(as_text, as_list(values))))]


def find_endpoint_fault(service: KubeService) -> Finding | None:
    """Return a finding if a Service has no endpoint that gets connections."""
    if not service.endpoints:
        reason = f"its selector {service.selector} matches no running pod" if service.selector else "it has no selector"
        return codes.KUBE_SERVICE_NO_ENDPOINTS.finding(service=service.key, namespace=service.namespace, reason=reason)
    if _select_usable(service.endpoints):
        return None
    names = abbreviate_list(sorted({endpoint.display_name for endpoint in service.endpoints}), MAX_LISTED)
    return codes.KUBE_SERVICE_NOT_READY.finding(service=service.key, namespace=service.namespace, endpoints=names)


def resolve_cluster_ip(
    service: KubeService, address: IPAddress, flow: TracedFlow, node: str
) -> VirtualServer | Finding:
    """Return the backends of a ClusterIP for a client on a node, or the reason why the flow has no backend."""
    ports = [port for port in service.ports if not flow.is_explicit_port or port.flow.display_name == flow.display_name]
    if not ports:
        remedy = f"use a port of the Service: {', '.join(port.flow.display_name for port in service.ports)}"
        return codes.PORT_NOT_FORWARDED.finding(
            address=address, service=service.key, flow=flow.display_name, remedy=remedy
        )
    endpoints = [endpoint for endpoint in service.endpoints if endpoint.address.version == address.version]
    if endpoints and service.is_node_local:
        endpoints = [endpoint for endpoint in endpoints if endpoint.node == node]
        if not endpoints:
            return codes.KUBE_SERVICE_NO_LOCAL_ENDPOINT.finding(service=service.key, node=node)
    if fault := find_endpoint_fault(replace(service, endpoints=endpoints)):
        return fault
    backend_ports = {
        (endpoint.address, port.flow.protocol, port.flow.port): endpoint.ports_by_name[port.name]
        for port in ports
        for endpoint in _select_usable(endpoints)
        if port.name in endpoint.ports_by_name
    }
    if not backend_ports:
        return codes.KUBE_SERVICE_TARGET_PORT_UNKNOWN.finding(
            service=service.key, flow=ports[0].flow.display_name, target=ports[0].target
        )
    return VirtualServer(
        service.key,
        address,
        {(protocol, port): target for (_, protocol, port), target in backend_ports.items()},
        backends=tuple(dict.fromkeys(backend for backend, _, _ in backend_ports)),
        is_foreign=True,
        backend_ports=backend_ports,
    )


def _select_usable(endpoints: Sequence[ServiceEndpoint]) -> list[ServiceEndpoint]:
    """Return the ready endpoints. Without any, kube-proxy falls back to the terminating endpoints that still serve."""
    ready = [endpoint for endpoint in endpoints if endpoint.is_ready]
    return ready or [endpoint for endpoint in endpoints if endpoint.is_serving]
