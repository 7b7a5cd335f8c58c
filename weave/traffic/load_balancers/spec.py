"""Parse the Kubernetes agent's LoadBalancer services, and derive their VIP requests and backend pools. No I/O.

`weave.kube.loadbalancers.destinations` describes the format in which the agent sends a service.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from ipaddress import collapse_addresses
from itertools import product

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.traffic.vip import VipOwnerPolicy
from weave.cni.reading import JsonFields, invalid_config_error
from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPNetwork, parse_address, parse_network
from weave.model.names import PeerName
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import PROTOCOL_NUMBERS, BackendAddress, Frontend, Pool
from weave.traffic.vip.core.election import VipRequest

MAX_NAMES = 3
"""The maximum number of service names in the report of one VIP."""


@dataclass(frozen=True, slots=True)
class PodBackend:
    """One backend of a service port."""

    node: str
    address: IPAddress
    port: int
    is_host_network: bool = False
    """Whether the pod is outside the pod network, like a pod with `hostNetwork`."""


@dataclass(frozen=True, slots=True)
class LoadBalancerService:
    """One Kubernetes service of type LoadBalancer."""

    name: str
    addresses: tuple[IPAddress, ...]
    pods_by_port: Mapping[tuple[str, int], tuple[PodBackend, ...]]
    """The pods behind each port, by protocol and number."""
    nodes_with_ready_pods: frozenset[str]
    """The nodes with ready pods."""
    has_local_traffic_policy: bool
    """Whether the service has `externalTrafficPolicy: Local`."""
    has_session_affinity: bool
    source_ranges: tuple[IPNetwork, ...] | None = None
    """The `loadBalancerSourceRanges`; None if all clients may connect."""
    excluded_nodes: frozenset[str] = frozenset()
    """The nodes that must not own or advertise the VIPs, in lower case."""


@dataclass(frozen=True, slots=True)
class NodeStates:
    """The presence of the cluster's nodes."""

    local_node: str
    peer_by_node: Mapping[str, PeerName]
    hosts: UsableBackendHosts
    is_starting: bool
    """Whether this router has just started, so that the nodes that it does not know may be running."""


def parse_service(document: JsonFields) -> LoadBalancerService:
    """Parse a LoadBalancer service that the Kubernetes agent has sent; raise `LocalError` if it is invalid."""
    ports = {}
    for port in (*document.get_objects("ports"), *document.get_objects("extended_ports")):  # as 3.1.0 wrote and stored
        protocol = port.get_string("protocol")
        if protocol not in PROTOCOL_NUMBERS:
            raise invalid_config_error(f"{port.key_path('protocol')} should be one of {', '.join(PROTOCOL_NUMBERS)}")
        ports[protocol, _parse_port(port)] = tuple(
            PodBackend(backend.get_string("node"), address, _parse_port(backend), bool(backend.get_bool("host")))
            for backend in port.get_objects("backends")
            for address in _parse_addresses(backend)
        )
    return LoadBalancerService(
        document.get_string("service"),
        _parse_addresses(document),
        ports,
        frozenset(document.get_strings("nodes")),
        has_local_traffic_policy=bool(document.get_bool("local")),
        has_session_affinity=bool(document.get_bool("sticky")),
        source_ranges=_parse_source_ranges(document),
        excluded_nodes=frozenset(map(str.lower, document.get_strings("excluded"))),
    )


def _parse_port(document: JsonFields) -> int:
    number = document.get_int("port", MAX_PORT)
    if not number:
        raise invalid_config_error(f"{document.key_path('port')} must be a port number from 1 to {MAX_PORT}")
    return number


def _parse_source_ranges(document: JsonFields) -> tuple[IPNetwork, ...] | None:
    try:
        return tuple(map(parse_network, document.get_strings("sources"))) if "sources" in document.values else None
    except LocalError as exc:
        raise invalid_config_error(f"{document.key_path('sources')}: {exc}") from exc


def _parse_addresses(document: JsonFields) -> tuple[IPAddress, ...]:
    try:
        return tuple(map(parse_address, document.get_strings("addresses")))
    except LocalError as exc:
        raise invalid_config_error(f"{document.key_path('addresses')}: {exc}") from exc


def vip_requests(services: Iterable[LoadBalancerService], nodes: Mapping[PeerName, str]) -> dict[IPAddress, VipRequest]:
    """Return the VIP requests of the services. `nodes` has the node name of each peer."""
    by_vip: defaultdict[IPAddress, list[LoadBalancerService]] = defaultdict(list)
    for service in services:
        for address in service.addresses:
            by_vip[address].append(service)
    requests = {}
    for address, sharing in by_vip.items():
        names = sorted(service.name for service in sharing)
        purpose = f"service {', '.join(names[:MAX_NAMES])}{' and others' if len(names) > MAX_NAMES else ''}"
        preferred = {
            node for service in sharing if service.has_local_traffic_policy for node in service.nodes_with_ready_pods
        }
        serving = {node for service in sharing for node in service.nodes_with_ready_pods}
        excluded = tuple(sorted({node for service in sharing for node in service.excluded_nodes}))
        requests[address] = VipRequest(
            purpose,
            frozenset(peer for peer, name in nodes.items() if name in preferred),
            frozenset(peer for peer, name in nodes.items() if name in serving),
            owner_policy=VipOwnerPolicy(excluded_hosts=excluded),
        )
    return requests


def pending_service_findings(services: Iterable[LoadBalancerService]) -> Iterator[Finding]:
    """Yield a warning for each service that has no external IP."""
    for key in sorted(service.name for service in services if not service.addresses):
        namespace, _, name = key.partition("/")
        yield codes.LOAD_BALANCER_PENDING.finding(service=key, namespace=namespace, name=name)


def virtual_servers(services: Iterable[LoadBalancerService]) -> Iterator[VirtualServer]:
    """Yield a `VirtualServer` (frontend and backend pods) for each VIP and each TCP or UDP port of the services."""
    for service in services:
        for address, ((protocol, port), pods) in product(service.addresses, service.pods_by_port.items()):
            usable = [pod for pod in pods if pod.address.version == address.version]
            target = usable[0].port if usable else port  # a named port can differ between pods
            if protocol in ("tcp", "udp"):
                yield VirtualServer(
                    service.name,
                    address,
                    {(protocol, port): target},
                    backends=tuple(pod.address for pod in usable if pod.port == target),
                    is_external_ip=True,
                    has_client_affinity=service.has_local_traffic_policy or service.has_session_affinity,
                    restricts_source_ranges=service.source_ranges is not None,
                )


def build_backend_pools(service: LoadBalancerService, nodes: NodeStates) -> dict[Frontend, Pool]:
    """Return this node's backend pool for each frontend of a service."""
    by_frontend = {}
    for address in service.addresses:
        allowed = (
            None
            if service.source_ranges is None
            else tuple(
                collapse_addresses(  # type: ignore[type-var]
                    network for network in service.source_ranges if network.version == address.version
                )
            )
        )
        for (protocol, number), pods in service.pods_by_port.items():
            same_family = [pod for pod in pods if pod.address.version == address.version]
            pool = _build_pool(service, same_family, nodes)
            by_frontend[Frontend(address, protocol, number)] = replace(pool, source_ranges=allowed)
    return by_frontend


def _build_pool(service: LoadBalancerService, pods: Sequence[PodBackend], nodes: NodeStates) -> Pool:
    """Return the pool of one port.

    Pods on nodes that are not serving get no new connections, unless no other pod exists. Presence detects a failed
    node much sooner than the API server does. Pods on unknown nodes keep all their flows, and keep their sticky clients
    while this router is starting.
    """
    peers = nodes.peer_by_node
    usable = nodes.hosts.select_for_new_connections(pods, lambda pod: peers.get(pod.node)) or pods
    local = [pod for pod in usable if pod.node == nodes.local_node] if service.has_local_traffic_policy else []
    ready = tuple(BackendAddress(pod.address, pod.port) for pod in local or usable)
    unknown = frozenset(BackendAddress(pod.address, pod.port) for pod in pods if pod.node not in peers) - {*ready}
    pool = nodes.hosts.add_inactive_backends(
        Pool(ready, service.has_session_affinity),
        {BackendAddress(pod.address, pod.port): peers[pod.node] for pod in pods if pod.node in peers},
    )
    keeps_sticky_clients = service.has_session_affinity and nodes.is_starting and not local
    return replace(
        pool,
        standby_backends=pool.standby_backends | unknown,
        masqueraded_backends=frozenset(pod.address for pod in pods if pod.is_host_network),
        sticky_standby_backends=unknown if keeps_sticky_clients else frozenset(),
    )
