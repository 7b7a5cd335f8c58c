"""Parse EndpointSlices: which pods are ready, on which nodes and ports. No I/O."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from weave.kube.resource import Object, as_list, as_mapping, as_text, service_key_of
from weave.model.addresses import IPAddress, is_address, parse_address

NODE_OF_ENDPOINT = "kubernetes.io/hostname"
"""Kubernetes 1.20 stores an endpoint's node under this topology key."""


@dataclass(frozen=True, slots=True)
class SliceEndpoint:
    """One address of a pod."""

    address: IPAddress
    node: str
    is_ready: bool
    """The pod accepts new connections."""
    is_terminating: bool
    """The pod is terminating but still serving. It gets connections only if no pod is ready."""
    hostname: str = ""


@dataclass(frozen=True, slots=True)
class ParsedEndpointSlice:
    """A parsed EndpointSlice: endpoints that share the same ports."""

    service_key: str
    target_ports: dict[tuple[str, str], int]
    """The target ports, by name and protocol of the service port."""
    endpoints: tuple[SliceEndpoint, ...]


def read_slice(value: Object) -> ParsedEndpointSlice:
    """Parse the ports and endpoints of an EndpointSlice."""
    ports = {
        (as_text(port.get("name")), as_text(port.get("protocol")) or "TCP"): number
        for port in map(as_mapping, as_list(value.get("ports")))
        if isinstance(number := port.get("port"), int)
    }
    return ParsedEndpointSlice(
        service_key_of(value), ports, tuple(_read_endpoints(map(as_mapping, as_list(value.get("endpoints")))))
    )


def _read_endpoints(values: Iterable[Object]) -> Iterator[SliceEndpoint]:
    for value in values:
        address = as_text(next(iter(as_list(value.get("addresses"))), ""))  # further addresses belong to the same pod
        conditions = as_mapping(value.get("conditions"))
        node = as_text(value.get("nodeName")) or as_text(as_mapping(value.get("topology")).get(NODE_OF_ENDPOINT))
        if is_address(address):
            yield SliceEndpoint(
                parse_address(address),
                node,
                is_ready=conditions.get("ready") is not False,
                is_terminating=conditions.get("serving") is True and conditions.get("terminating") is True,
                hostname=as_text(value.get("hostname")),
            )
