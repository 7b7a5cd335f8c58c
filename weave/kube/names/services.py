"""Combine services and their EndpointSlices into the data for the router's cluster DNS. No I/O.

A service is sent to the router as one JSON document, or as several if it has many endpoints or ports; see
`weave/dns/cluster/services.py`.
"""

import json
from collections.abc import Iterable, Iterator

from weave.kube.delta import Document
from weave.kube.resource import Object, as_list, as_mapping, as_text, metadata
from weave.model.addresses import address_to_dns_label, is_address

MAX_ENDPOINTS = 5000
"""The maximum number of endpoints per service; more than any DNS response has room for."""
MAX_ENDPOINT_PORTS = 16384
"""The limit on the ports of all endpoints of a service; each port is a record in the router's memory."""
PART_BYTES = 16 * 1024
"""The size limit of one document, so that several documents fit into a message to the router."""
MAX_PORTS_PER_PART = 100
"""The limit on the ports of one endpoint in one document."""


def service_dns_json_chunks(key: str, service: Object, slices: Iterable[Object]) -> dict[str, Document]:
    """Return a service's IPs, ports and endpoints as JSON objects for the router's DNS server.

    The first object has the key `key`. A service too large for one message continues in `key/1`, `key/2` and so on.
    """
    parts = split_service_into_chunks(service_dns_json(service, slices))
    return {f"{key}/{number}" if number else key: part for number, part in enumerate(parts)}


def service_dns_json(service: Object, slices: Iterable[Object]) -> Document:
    """Return the fields of a service that DNS needs."""
    meta = metadata(service)
    spec = as_mapping(service.get("spec"))
    document: dict[str, object] = {"namespace": as_text(meta.get("namespace")), "name": as_text(meta.get("name"))}
    if spec.get("type") == "ExternalName":
        return {**document, "external_name": as_text(spec.get("externalName"))}
    addresses = _valid_addresses(as_list(spec.get("clusterIPs")) or [spec.get("clusterIP")])
    endpoints = [
        endpoint
        for endpoint_slice in sorted(slices, key=lambda endpoint_slice: as_text(metadata(endpoint_slice).get("name")))
        for endpoint in _ready_endpoints_json(endpoint_slice, is_headless=not addresses)
    ]
    return {
        **document,
        "addresses": addresses,
        "ports": _named_ports(spec.get("ports"), "port"),
        "endpoints": endpoints[:MAX_ENDPOINTS],
    }


def split_service_into_chunks(document: Document) -> list[Document]:
    """Split a service's ports and endpoints over JSON objects that each fit into one message to the router."""
    if "endpoints" not in document or _encoded_size(document) <= PART_BYTES:
        return [document]
    head = {**document, "ports": [], "endpoints": []}
    parts: list[dict[str, object]] = []
    room = 0
    for kind, entry in _port_and_endpoint_items(document):
        size = _encoded_size(entry)
        if size > room:
            parts.append({**head, "ports": [], "endpoints": [], **({"part": len(parts)} if parts else {})})
            room = PART_BYTES - _encoded_size(head)
        as_list(parts[-1][kind]).append(entry)
        room -= size
    return list(parts)


def _port_and_endpoint_items(document: Document) -> Iterator[tuple[str, object]]:
    """Yield a service's ports and endpoints as (JSON key, item). An endpoint with many ports becomes several items."""
    for port in as_list(document.get("ports")):
        yield "ports", port
    endpoints = [as_mapping(endpoint) for endpoint in as_list(document.get("endpoints"))]
    for endpoint in endpoints:
        ports = as_list(endpoint.get("ports"))[: MAX_ENDPOINT_PORTS // len(endpoints)]
        for start in range(0, len(ports) or 1, MAX_PORTS_PER_PART):
            yield "endpoints", {**endpoint, "ports": ports[start : start + MAX_PORTS_PER_PART]}


def _encoded_size(value: object) -> int:
    return len(json.dumps(value)) + len(", ")


def _ready_endpoints_json(value: Object, *, is_headless: bool) -> Iterable[Document]:
    ports = _named_ports(value.get("ports"), "port") if is_headless else []
    if value.get("addressType") not in ("IPv4", "IPv6"):
        return
    for endpoint in map(as_mapping, as_list(value.get("endpoints"))):
        addresses = _valid_addresses(as_list(endpoint.get("addresses")))
        hostname = endpoint.get("hostname")
        is_ready = as_mapping(endpoint.get("conditions")).get("ready") is not False
        if addresses and is_ready and (hostname or is_headless):
            yield {
                "hostname": as_text(hostname) or address_to_dns_label(addresses[0]),
                "addresses": addresses,
                "ports": ports,
            }


def _valid_addresses(values: Iterable[object]) -> list[str]:
    """Return the valid IPs. Skip a headless service's "None", and forms like 010.0.0.1 that old API servers allowed."""
    return [as_text(value) for value in values if is_address(as_text(value))]


def _named_ports(value: object, number: str) -> list[list[object]]:
    """Return the named ports; unnamed ports have no SRV records."""
    return [
        [as_text(port.get("name")), (as_text(port.get("protocol")) or "TCP").lower(), port.get(number)]
        for port in map(as_mapping, as_list(value))
        if port.get("name") and port.get(number)
    ]
