"""Resolve a source and a destination (pods, services, domain names or addresses) to connections. No I/O.

One query can resolve to several connections: a service stands for its backend pods, and two dual-stack pods can connect
over IPv4 and IPv6. Each connection is evaluated separately.
"""

from collections.abc import Iterator, Sequence

from weave.addresses import parse_address
from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.npc.policy.domains import is_domain
from weave.npc.policy.matching import ConnectionEnd, PodConnection, Policies, end_of, resolve
from weave.npc.policy.model import Key, NamedPort, Pod, PolicyService, Protocol, ServicePort
from weave.npc.policy.objects import DEFAULT_NAMESPACE

DEFAULT_PORT = (Protocol.TCP, 80)
PortQuery = tuple[Protocol | None, int] | None
SERVICE_SUFFIXES = (".svc.cluster.local", ".svc")


class UnknownEndError(LocalError):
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


def find_connections(
    policies: Policies, source: str, destination: str, port: PortQuery = None, namespace: str = DEFAULT_NAMESPACE
) -> Sequence[PodConnection]:
    """Return the connections from `source` to `destination`, IPv4 first; raise `LocalError` if there are none.

    Without `port`, a service is reached on its only port, and any other destination on tcp/80.

    `source` is `NAMESPACE/POD`, the name of a pod in `namespace`, or an address. `destination` may also be a service or
    a domain name. If containers on several hosts share a name, the local container is meant (see `placement`).
    """
    sender, receiver = (find(policies, query, namespace) for query in (source, destination))
    if isinstance(sender, PolicyService):
        raise LocalError(f"{source} is a service, which cannot be a source; specify one of its pods")
    if isinstance(receiver, PolicyService):
        offered = _service_port(receiver, port)
        pairs: list[tuple[ConnectionEnd, Protocol | None, int]] = [
            (end, offered.protocol, number) for end, number in _backends(policies, receiver, offered)
        ]
    else:
        pairs = [(receiver, *(port or DEFAULT_PORT))]
    found = [
        PodConnection(one, other, protocol, number)
        for end, protocol, number in pairs
        for one, other in _over_families(sender, end)
    ]
    if not found:
        raise LocalError(f"{source} and {destination} have no address family in common, so they cannot connect")
    return found


def find(policies: Policies, query: str, namespace: str = DEFAULT_NAMESPACE) -> ConnectionEnd | PolicyService:
    """Resolve a name or address to an endpoint or a service; raise `UnknownEndError` if nothing matches."""
    place, slash, name = query.rpartition("/")
    key = Key(place if slash else namespace, name)
    pod, service = policies.cluster.pods.get(key), policies.cluster.services.get(key) or _service(policies, query)
    if pod is not None:
        return ConnectionEnd(None, pod)
    if service is not None:
        return service
    alike = sorted(
        str(other)
        for other in policies.cluster.pods
        if other.namespace == key.namespace and other.name.startswith((f"{name}@", f"{name}-"))
    )
    if alike:
        raise LocalError(f"there is no pod {query}, but there are {', '.join(alike)}; specify one of these pods")
    if slash:
        raise UnknownEndError(f"there is no pod {query}; `weave policy table` lists the pods")
    return _outside(policies, query, namespace)


def _service(policies: Policies, query: str) -> PolicyService | None:
    """Return the service of a DNS name like `db.shop.svc.cluster.local`, or of an address."""
    short = next((query.removesuffix(suffix) for suffix in SERVICE_SUFFIXES if query.endswith(suffix)), "")
    name, _, place = short.partition(".")
    if place:
        return policies.cluster.services.get(Key(place, name))
    try:
        address = parse_address(query)
    except LocalError:
        return None
    return next((one for one in policies.cluster.services.values() if address in one.addresses), None)


def _outside(policies: Policies, query: str, namespace: str) -> ConnectionEnd:
    try:
        return policies.end(parse_address(query))
    except LocalError as exc:
        name = query.lower().removesuffix(".")
        if is_domain(name):
            return ConnectionEnd(None, domain=name)
        raise UnknownEndError(
            f"{query} is not a pod in namespace {namespace}, an address or a domain name; write a pod as NAMESPACE/POD"
        ) from exc


def _over_families(source: ConnectionEnd, destination: ConnectionEnd) -> Iterator[tuple[ConnectionEnd, ConnectionEnd]]:
    """Yield a (source, destination) pair for each IP family that both have; one pair if neither has an IP yet."""
    families = [_families(end) for end in (source, destination)]
    shared = families[0] & families[1] if all(families) else families[0] | families[1] or {4}
    for family in sorted(shared):
        one, other = (
            end if end.pod is None or end.address is not None else end_of(end.pod, family)
            for end in (source, destination)
        )
        yield one, other


def _families(end: ConnectionEnd) -> set[int]:
    if end.address is not None:
        return {end.address.version}
    return set() if end.pod is None else {address.version for address in end.pod.addresses}


# Services


def _service_port(service: PolicyService, port: PortQuery) -> ServicePort:
    """Return the service's port that matches `port`, or its only port if `port` is None; else raise `LocalError`."""
    selected = [one for one in service.ports if port in (None, (one.protocol, one.port))]
    if len(selected) != 1:
        ports = ", ".join(f"{one.protocol.value.lower()}/{one.port}" for one in service.ports) or "no port"
        raise LocalError(f"service {service.namespace}/{service.name} has {ports}; specify one of its ports")
    return selected[0]


def _backends(policies: Policies, service: PolicyService, port: ServicePort) -> Sequence[tuple[ConnectionEnd, int]]:
    """Return the backend pods of a service port, each with its target port."""
    pods = [
        pod
        for pod in policies.cluster.pods.values()
        if service.selector and pod.namespace == service.namespace and service.selector.items() <= pod.labels.items()
    ]
    found = [(ConnectionEnd(None, pod), number) for pod in pods for number in _targets(port, pod)]
    if not found:
        raise LocalError(
            f"service {service.namespace}/{service.name} has no backend pods; it "
            f"selects {dict(service.selector) or 'no pods'}"
        )
    return found


def _targets(port: ServicePort, pod: Pod) -> list[int]:
    if isinstance(port.target, int):
        return [port.target]
    return [number for _, number in resolve(NamedPort(port.protocol, port.target), pod)]
