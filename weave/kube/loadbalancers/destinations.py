"""Describe a service's external IPs and backends in a JSON document for the router. No I/O.

    {"service": "shop/web", "addresses": ["192.168.1.50"], "local": false, "sticky": false, "nodes": ["n1"], "ports": [
        {"port": 80, "protocol": "tcp", "backends": [{"node": "n1", "port": 8080, "addresses": ["10.32.0.5"]}]}]}

`nodes` lists the nodes with ready pods. If `local` is true (`externalTrafficPolicy: Local`), one of those nodes should
announce the IPs. The optional key `excluded` names the local node if that node must not announce the IPs.

The optional key `sources` has the `loadBalancerSourceRanges` of a service. Backends outside the pod network have
`"host": true`.

A pending service has no addresses and no ports. The router only reports it in `weave check`.
"""

import json
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from weave.kube.delta import Document
from weave.kube.loadbalancers.endpoints import ParsedEndpointSlice, SliceEndpoint
from weave.kube.loadbalancers.pool_config import PoolConfig
from weave.kube.loadbalancers.requests import LOCAL, Port, is_weave_load_balancer, parse_service_port, status_addresses
from weave.kube.resource import Object, as_list, as_mapping, as_text, metadata
from weave.model.addresses import IPAddress, IPNetwork, ip_network

MAX_BACKENDS = 1000
"""The maximum number of backends of all ports together."""
MAX_PORTS_BYTES = 32 * 1024
"""The space for the ports in a message to the router. Backends on hundreds of nodes may need more, and are omitted."""
PROTOCOLS = {"TCP": "tcp", "UDP": "udp"}
SOURCE_RANGES = "service.beta.kubernetes.io/load-balancer-source-ranges"


def load_balancer_services_json(
    services: Mapping[str, Object],
    slices: Callable[[str], Sequence[ParsedEndpointSlice]],
    pool_config: PoolConfig,
    pods: Sequence[IPNetwork],
    protected: Collection[IPAddress] = (),
) -> dict[str, Document]:
    """Return each service's IPs and backends. The oldest service wins a port conflict on a shared IP."""
    documents: dict[str, Document] = {}
    used: defaultdict[IPAddress, set[Port]] = defaultdict(set)
    for key in sorted(services, key=lambda key: (as_text(metadata(services[key]).get("creationTimestamp")), key)):
        service = services[key]
        addresses = status_addresses(services[key])
        taken = {port for address in addresses for port in used[address]}
        if (
            document := load_balancer_service_json(
                key, service, slices(key), pool_config, pods, taken=taken, protected=protected
            )
        ) is not None:
            documents[key] = document
            for address in addresses:
                used[address].update(map(parse_service_port, _non_conflicting_ports(service, taken)))
    return documents


def pending_services_json(services: Mapping[str, Object], pool_config: PoolConfig) -> dict[str, Document]:
    """Return a document for each service that waits for an external IP from weave."""
    return {
        key: {"service": key, "addresses": [], "nodes": [], "ports": []}
        for key, service in services.items()
        if is_weave_load_balancer(service, is_default_class=pool_config.is_default_class)
        and not status_addresses(service)
    }


def _non_conflicting_ports(service: Object, taken: Collection[Port]) -> list[Object]:
    ports = map(as_mapping, as_list(as_mapping(service.get("spec")).get("ports")))
    return [port for port in ports if parse_service_port(port) not in taken]


def load_balancer_service_json(
    key: str,
    service: Object,
    slices: Sequence[ParsedEndpointSlice],
    pool_config: PoolConfig,
    pods: Iterable[IPNetwork],
    *,
    taken: Collection[Port] = (),
    protected: Collection[IPAddress] = (),
) -> Document | None:
    """Return a service's external IPs and backends as a document for the router; None if weave allocated no IP.

    The ports in `taken`, which an older service uses on a shared IP, are omitted. So are the `protected` IPs.
    """
    addresses = [
        str(address)
        for address in status_addresses(service)
        if address in pool_config.all_ranges and address not in protected
    ]
    if not addresses or not is_weave_load_balancer(service, is_default_class=pool_config.is_default_class):
        return None
    spec = as_mapping(service.get("spec"))
    networks = tuple(pods)
    endpoints = [endpoint for endpoint_slice in slices for endpoint in endpoint_slice.endpoints]
    on_host = {endpoint for endpoint in endpoints if not any(endpoint.address in network for network in networks)}
    sources = as_list(spec.get("loadBalancerSourceRanges")) or _annotated_source_ranges(service)
    ports = _ports_with_backends(_non_conflicting_ports(service, taken), slices, on_host)
    return {
        "service": key,
        "addresses": addresses,
        "local": spec.get("externalTrafficPolicy") == LOCAL,
        "sticky": spec.get("sessionAffinity") == "ClientIP",
        "nodes": sorted({endpoint.node for endpoint in _eligible_endpoints(endpoints)}),
        "ports": ports,
        **({"sources": [*_valid_source_ranges(sources)]} if sources else {}),
    }


def _annotated_source_ranges(service: Object) -> list[str]:
    """Return the source ranges in the annotation that preceded the field `loadBalancerSourceRanges`."""
    text = as_text(as_mapping(metadata(service).get("annotations")).get(SOURCE_RANGES)).strip()
    return text.split(",") if text else []


def _valid_source_ranges(sources: Iterable[object]) -> Iterator[str]:
    """Yield the valid source ranges, ignoring whitespace and host bits. An invalid range allows no client."""
    for source in sources:
        with suppress(ValueError):
            yield str(ip_network(as_text(source).strip(), strict=False))


def _ports_with_backends(
    ports: Sequence[Object], slices: Sequence[ParsedEndpointSlice], on_host: set[SliceEndpoint]
) -> list[Document]:
    most = max(1, MAX_BACKENDS // max(1, len(ports)))
    while True:
        documents: list[Document] = [
            {
                "port": port.get("port"),
                "protocol": PROTOCOLS[protocol],
                "backends": _port_backends_json((as_text(port.get("name")), protocol), slices, most, on_host),
            }
            for port in ports
            if (protocol := as_text(port.get("protocol")) or "TCP") in PROTOCOLS
        ]
        if most == 1 or len(json.dumps(documents)) <= MAX_PORTS_BYTES:
            return documents
        most = most * 3 // 4


def _port_backends_json(
    port: tuple[str, str], slices: Sequence[ParsedEndpointSlice], max_backends: int, on_host: set[SliceEndpoint]
) -> list[Document]:
    """Return the backends of a port, grouped by node and target port."""
    numbers = {
        endpoint: endpoint_slice.target_ports[port]
        for endpoint_slice in slices
        if port in endpoint_slice.target_ports
        for endpoint in endpoint_slice.endpoints
    }
    groups: defaultdict[tuple[str, int, bool], list[str]] = defaultdict(list)
    for endpoint in _eligible_endpoints(numbers)[:max_backends]:
        groups[endpoint.node, numbers[endpoint], endpoint in on_host].append(str(endpoint.address))
    return [
        {"node": node, "port": number, "addresses": addresses, **({"host": True} if is_on_host else {})}
        for (node, number, is_on_host), addresses in sorted(groups.items())
    ]


def _eligible_endpoints(endpoints: Iterable[SliceEndpoint]) -> list[SliceEndpoint]:
    """Return the ready endpoints; if none is ready, return the terminating endpoints that are still serving."""
    every = sorted(endpoints, key=lambda endpoint: (endpoint.address.version, endpoint.address.packed))
    return [endpoint for endpoint in every if endpoint.is_ready] or [
        endpoint for endpoint in every if endpoint.is_terminating
    ]
