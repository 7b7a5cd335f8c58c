"""Resolve a source and a destination (pods, services, domain names or addresses) to connections. No I/O.

One query can resolve to several connections: a service stands for its backend pods, and two dual-stack pods can connect
over IPv4 and IPv6. Each connection is evaluated separately.
"""

from collections.abc import Iterator, Sequence

from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.model.addresses import parse_address
from weave.model.dns.domain_names import is_domain
from weave.npc.policy.domain_backends import list_dnat_targets
from weave.npc.policy.evaluation.matching import (
    ConnectionEndpoint,
    PodConnection,
    PolicyIndex,
    pod_to_endpoint,
    resolve_named_port,
)
from weave.npc.policy.model import (
    ClusterSnapshot,
    NamedPort,
    NamespacedName,
    Pod,
    PolicyService,
    PolicyServicePort,
    Protocol,
)
from weave.npc.policy.parsing.objects import DEFAULT_NAMESPACE

DEFAULT_PORT = (Protocol.TCP, 80)
PortQuery = tuple[Protocol | None, int] | None
SERVICE_SUFFIXES = (".svc.cluster.local", ".svc")


class UnknownEndpointError(LocalError):
    """No pod or service has this name; the router may still be able to resolve it."""


def parse_port(text: str) -> tuple[Protocol | None, int]:
    """Parse a protocol and port: `tcp/80`, `53/udp`, `80` (TCP) or `icmp`."""
    first, _, second = text.lower().partition("/")
    if first == "icmp" and not second:
        return None, 0
    number, name = (first, second or "tcp") if first.isdecimal() else (second, first)
    if name.upper() not in Protocol.__members__ or not number.isdecimal() or not 0 < int(number) <= MAX_PORT:
        raise LocalError(f"{text!r} is not a valid port; write it like tcp/80, udp/53, sctp/9000 or icmp")
    return Protocol(name.upper()), int(number)


def resolve_connection_query(
    policies: PolicyIndex, source: str, destination: str, port: PortQuery = None, namespace: str = DEFAULT_NAMESPACE
) -> Sequence[PodConnection]:
    """Return the connections from `source` to `destination`, IPv4 first; raise `LocalError` if there are none.

    Without `port`, a service is reached on its only port, and any other destination on tcp/80.

    `source` is `NAMESPACE/POD`, the name of a pod in `namespace`, or an address. `destination` may also be a service or
    a domain name. If containers on several hosts share a name, the local container is meant (see `placement`).
    """
    sender, receiver = (find_endpoint_or_service(policies, query, namespace) for query in (source, destination))
    if isinstance(sender, PolicyService):
        raise LocalError(f"{source} is a service, which cannot be a source; specify one of its pods")
    if isinstance(receiver, PolicyService):
        offered = _find_service_port(receiver, port)
        pairs: list[tuple[ConnectionEndpoint, Protocol | None, int]] = [
            (endpoint, offered.protocol, number) for endpoint, number in _service_backends(policies, receiver, offered)
        ]
    else:
        pairs = _apply_dnat(policies, receiver, *(port or DEFAULT_PORT))
    connections = [
        PodConnection(client, other, protocol, number)
        for endpoint, protocol, number in pairs
        for client, other in _pair_by_ip_family(sender, endpoint)
    ]
    if not connections:
        raise LocalError(f"{source} and {destination} have no address family in common, so they cannot connect")
    return connections


def find_endpoint_or_service(
    policies: PolicyIndex, query: str, namespace: str = DEFAULT_NAMESPACE
) -> ConnectionEndpoint | PolicyService:
    """Resolve a name or address to an endpoint or a service; raise `UnknownEndpointError` if nothing matches."""
    place, slash, name = query.rpartition("/")
    key = NamespacedName(place if slash else namespace, name)
    pod = policies.snapshot.pods.get(key) or _find_container(policies, key)
    service = policies.snapshot.services.get(key) or _find_service(policies, query)
    if pod is not None:
        return ConnectionEndpoint(None, pod)
    if service is not None:
        return service
    alike = sorted(
        str(other)
        for other in policies.snapshot.pods
        if other.namespace == key.namespace and other.name.startswith((f"{name}@", f"{name}-"))
    )
    if alike:
        error = UnknownEndpointError if slash else LocalError  # NAMESPACE/NAME may be a workload
        raise error(f"there is no pod {query}, but there are {', '.join(alike)}; specify one of these pods")
    if slash:
        raise UnknownEndpointError(f"there is no pod {query}; `weave policy table` lists the pods")
    return _resolve_ip_or_domain(policies, query, namespace)


def names_service_port(cluster: ClusterSnapshot, query: str, port: PortQuery, namespace: str) -> bool:
    """Return whether `[NAMESPACE/]NAME` is a Kubernetes Service that has this port."""
    place, slash, name = query.rpartition("/")
    service = cluster.services.get(NamespacedName(place if slash else namespace, name))
    return service is not None and any(port == (row.protocol, row.port) for row in service.ports)


def _find_container(policies: PolicyIndex, key: NamespacedName) -> Pod | None:
    """Return the pod whose full container ID is the name in `key`, if exactly one pod has that ID."""
    pods = [pod for pod in policies.snapshot.pods.values() if pod.has_container_id(key)]
    return pods[0] if len(pods) == 1 else None


def _find_service(policies: PolicyIndex, query: str) -> PolicyService | None:
    """Return the service of a DNS name like `db.shop.svc.cluster.local`, or of an address."""
    short = next((query.removesuffix(suffix) for suffix in SERVICE_SUFFIXES if query.endswith(suffix)), "")
    name, _, place = short.partition(".")
    if place:
        return policies.snapshot.services.get(NamespacedName(place, name))
    try:
        address = parse_address(query)
    except LocalError:
        return None
    return next((service for service in policies.snapshot.services.values() if address in service.addresses), None)


def _resolve_ip_or_domain(policies: PolicyIndex, query: str, namespace: str) -> ConnectionEndpoint:
    try:
        return policies.endpoint_at(parse_address(query))
    except LocalError as exc:
        name = query.lower().removesuffix(".")
        if is_domain(name):
            return ConnectionEndpoint(None, domain_name=name)
        raise UnknownEndpointError(
            f"{query} is not a pod in namespace {namespace}, an address or a domain name; write a pod as NAMESPACE/POD"
        ) from exc


def _pair_by_ip_family(
    source: ConnectionEndpoint, destination: ConnectionEndpoint
) -> Iterator[tuple[ConnectionEndpoint, ConnectionEndpoint]]:
    """Yield a (source, destination) pair for each IP family that both have; one pair if neither has an IP yet."""
    families = [_ip_families(endpoint) for endpoint in (source, destination)]
    shared = families[0] & families[1] if all(families) else families[0] | families[1] or {4}
    for family in sorted(shared):
        first, other = (
            endpoint if endpoint.pod is None or endpoint.address is not None else pod_to_endpoint(endpoint.pod, family)
            for endpoint in (source, destination)
        )
        yield first, other


def _ip_families(endpoint: ConnectionEndpoint) -> set[int]:
    if endpoint.address is not None:
        return {endpoint.address.version}
    return set() if endpoint.pod is None else {address.version for address in endpoint.pod.addresses}


# Services


def _apply_dnat(
    policies: PolicyIndex, server: ConnectionEndpoint, protocol: Protocol | None, port: int
) -> list[tuple[ConnectionEndpoint, Protocol | None, int]]:
    """Return the destinations that policy sees: the backends of a weave service, or else the server itself."""
    targets = list_dnat_targets(policies.snapshot, server.address, protocol, port)
    return [(policies.endpoint_at(ip), protocol, target) for ip, target in targets] or [(server, protocol, port)]


def _find_service_port(service: PolicyService, port: PortQuery) -> PolicyServicePort:
    """Return the service's port that matches `port`, or its only port if `port` is None; else raise `LocalError`."""
    selected = [
        service_port for service_port in service.ports if port in (None, (service_port.protocol, service_port.port))
    ]
    if len(selected) != 1:
        ports = (
            ", ".join(f"{service_port.protocol.value.lower()}/{service_port.port}" for service_port in service.ports)
            or "no port"
        )
        raise LocalError(f"service {service.namespace}/{service.name} has {ports}; specify one of its ports")
    return selected[0]


def _service_backends(
    policies: PolicyIndex, service: PolicyService, port: PolicyServicePort
) -> Sequence[tuple[ConnectionEndpoint, int]]:
    """Return the backend pods of a service port, each with its target port."""
    pods = [
        pod
        for pod in policies.snapshot.pods.values()
        if service.selector and service.namespace in pod.namespaces and service.selector.items() <= pod.labels.items()
    ]
    backends = [(ConnectionEndpoint(None, pod), number) for pod in pods for number in _target_ports(port, pod)]
    if not backends:
        raise LocalError(
            f"service {service.namespace}/{service.name} has no backend pods; it "
            f"selects {dict(service.selector) or 'no pods'}"
        )
    return backends


def _target_ports(port: PolicyServicePort, pod: Pod) -> list[int]:
    if isinstance(port.target_port, int):
        return [port.target_port]
    return [number for _, number in resolve_named_port(NamedPort(port.protocol, port.target_port), pod)]
