"""Allocate the external IPs of all services. No I/O.

A service keeps its IPs whenever possible. Existing allocations (stored in a ConfigMap or in the service status) have
the highest priority, then requests for specific IPs, then the remaining services, oldest first. If a request cannot be
satisfied, the service keeps its current IPs. A conflict over an allocated IP is reported, and never moves the IP.

The exception is a protected address: the IP of a node or of the API server. No service gets or keeps such an IP,
because kube-proxy would also capture the traffic to it.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from weave.kube.loadbalancers.endpoints import ParsedEndpointSlice
from weave.kube.loadbalancers.pool_config import DEFAULT_POOL, POOLS_VARIABLE, VARIABLE, merge_pools
from weave.kube.loadbalancers.requests import CROSS_NAMESPACE, SHARING, IpRequest
from weave.kube.node.nodes import NodeView
from weave.model.address_ranges import AddressRanges
from weave.model.addresses import IPAddress, is_address, parse_address

MAX_SERVICES = 5000
"""The maximum number of services with an external IP; their record must fit into a ConfigMap (1 MiB)."""


@dataclass(frozen=True, slots=True)
class IpAssignment:
    """The external IPs of one service."""

    service_uid: str
    addresses: tuple[IPAddress, ...]


Record = Mapping[str, IpAssignment]
"""The allocations, by service key."""


@dataclass(frozen=True, slots=True)
class AllocationResult:
    """The result of an allocation pass: the external IPs of all services, and the allocation errors."""

    assignments: Record
    errors: Mapping[str, str] = field(default_factory=dict)
    """The reason why a service did not get the IPs it requested, or the conflict over its IP, by service key."""
    services_with_other_lb_ips: frozenset[str] = frozenset()
    """The services that have an IP from another load balancer; weave does not modify them."""


def assign_external_ips(
    requests: Mapping[str, IpRequest],
    record: Record,
    ranges: AddressRanges,
    pools: Mapping[str, AddressRanges] | None = None,
    reserved: Mapping[IPAddress, str] | None = None,
    protected: Mapping[IPAddress, str] | None = None,
) -> AllocationResult:
    """Return the new IP allocations.

    `reserved` maps the IPs of other load balancers to their services. `protected` is from `protected_addresses`.
    """
    table = _AllocationTable(ranges, pools or {}, reserved or {}, protected or {})
    foreign = {
        key: _other_load_balancer_message(request)
        for key, request in requests.items()
        if not request.has_weave_lb_class
        and key not in record
        and request.current_ips
        and not any(address in table.all_ranges for address in request.current_ips)
    }
    managed = sorted(
        (request for request in requests.values() if request.service_key not in foreign), key=_creation_sort_key
    )
    for request in managed:
        table.allocate(request, _retainable_ips(table, request, _recorded_ips(request, record)))
    recorded = {address: [*users.values()] for address, users in table.requests_by_ip.items()}
    for request in managed:
        if not table.ips_by_service[request.service_key]:  # the record takes precedence over the status
            table.allocate(
                request,
                _retainable_ips(
                    table,
                    request,
                    (
                        address
                        for address in request.current_ips
                        if not any(_sharing_conflict(request, other) for other in recorded.get(address, ()))
                    ),
                ),
            )
    problems: dict[str, str] = {}
    for request in sorted(managed, key=lambda request: not request.requested_ips):
        kept = table.release(request)
        chosen, problems[request.service_key] = _choose_ips(table, request, kept)
        table.allocate(request, chosen)
    problems = foreign | {
        request.service_key: problem
        for request in managed
        if (problem := _allocation_error_message(table, request, problems[request.service_key]))
    }
    assignments = {
        request.service_key: IpAssignment(request.service_uid, table.ips_by_service[request.service_key])
        for request in managed
        if table.ips_by_service[request.service_key]
    }
    return AllocationResult(dict(sorted(assignments.items())), problems, frozenset(foreign))


def protected_addresses(
    nodes: Mapping[str, NodeView], api_server_slices: Iterable[ParsedEndpointSlice], api_server_host: str
) -> dict[IPAddress, str]:
    """Map the IPs of the nodes and of the API server to a description of their machine, for messages."""
    api_server = [endpoint.address for endpoint_slice in api_server_slices for endpoint in endpoint_slice.endpoints]
    if is_address(api_server_host):
        api_server.append(parse_address(api_server_host))
    return dict.fromkeys(api_server, "the API server") | {
        parse_address(address): f"node {name}" for name in sorted(nodes) for address in nodes[name].all_addresses
    }


def services_losing_ips(before: Record, after: Record) -> list[str]:
    """Return the services that lose at least one external IP, sorted."""
    return sorted(
        key for key, old in before.items() if key not in after or not set(old.addresses) <= set(after[key].addresses)
    )


def _creation_sort_key(request: IpRequest) -> tuple[str, str]:
    return request.creation_timestamp, request.service_key


def _recorded_ips(request: IpRequest, record: Record) -> tuple[IPAddress, ...]:
    """Return a service's IPs from the allocation record; ignore those of a deleted service with the same name."""
    entry = record.get(request.service_key)
    return entry.addresses if entry is not None and entry.service_uid == request.service_uid else ()


class _AllocationTable:
    """The working table of IP allocations during one allocation pass."""

    def __init__(
        self,
        ranges: AddressRanges,
        pools: Mapping[str, AddressRanges],
        reserved: Mapping[IPAddress, str],
        protected: Mapping[IPAddress, str],
    ) -> None:
        self.all_ranges = merge_pools(ranges, *pools.values())
        self.pools = {"": ranges, DEFAULT_POOL: ranges, **pools}
        self.other_load_balancer_ips = reserved
        self.protected_addresses = protected
        self._unavailable_ips = {ip for ip in (*reserved, *protected) if ip in self.all_ranges}
        self.ips_by_service: dict[str, tuple[IPAddress, ...]] = {}
        self.requests_by_ip: dict[IPAddress, dict[str, IpRequest]] = {}

    def allocate(self, request: IpRequest, addresses: tuple[IPAddress, ...]) -> None:
        self.ips_by_service[request.service_key] = addresses
        for address in addresses:
            self.requests_by_ip.setdefault(address, {})[request.service_key] = request

    def release(self, request: IpRequest) -> tuple[IPAddress, ...]:
        """Release the IPs of a service, and return them."""
        addresses = self.ips_by_service.pop(request.service_key)
        for address in addresses:
            del self.requests_by_ip[address][request.service_key]
            if not self.requests_by_ip[address]:
                del self.requests_by_ip[address]
        return addresses

    def outside_pool_error(self, request: IpRequest, address: IPAddress) -> str:
        """Return an error message if an IP is outside the pools that the service may use; otherwise an empty string."""
        if request.pool:
            pool = self.pools[request.pool]
            return "" if address in pool else f"the IP is not in the pool {request.pool} ({pool or 'empty'})"
        if address in self.all_ranges:
            return ""
        named = "" if self.all_ranges == self.pools[""] else f" or {POOLS_VARIABLE}"
        return f"the IP is not in {VARIABLE}{named} ({self.all_ranges or 'empty'})"

    def describe_sharing_conflict(self, request: IpRequest, address: IPAddress) -> str:
        """Return the conflict between a service and the other users of an IP; empty if there is no conflict."""
        if address in self.protected_addresses:
            return f"{self.protected_addresses[address]} uses the IP"
        if address in self.other_load_balancer_ips:
            return f"service {self.other_load_balancer_ips[address]} of another load balancer uses the IP"
        others = (other for key, other in self.requests_by_ip.get(address, {}).items() if key != request.service_key)
        return next(filter(None, (_sharing_conflict(request, other) for other in others)), "")

    def choose_ip(self, request: IpRequest, family: int) -> IPAddress | None:
        """Return an allocated IP in the service's pool that the service can share, or else a free IP."""
        pool = self.pools[request.pool]
        shared = (
            address
            for address in self.requests_by_ip
            if request.sharing_key
            and address.version == family
            and address in pool
            and not self.describe_sharing_conflict(request, address)
        )
        taken = (
            self.requests_by_ip.keys() | self._unavailable_ips if self._unavailable_ips else self.requests_by_ip.keys()
        )
        return min(shared, default=None) or pool.first_free(family, taken)


def _sharing_conflict(request: IpRequest, other: IpRequest) -> str:
    """Return the conflict that prevents two services from sharing an IP; empty if there is no conflict."""
    if not request.sharing_key or request.sharing_key != other.sharing_key:
        return (
            f"service {other.service_key} uses the IP; to share it, give both services the same value of {SHARING[0]}"
        )
    if not (request.may_share_with(other) and other.may_share_with(request)):
        return (
            f"service {other.service_key} uses the IP; to share it across namespaces, list the other service's "
            f"namespace in {CROSS_NAMESPACE[0]} on both services"
        )
    if both := sorted(request.ports & other.ports):
        return f"service {other.service_key} already uses port {both[0][1]}/{both[0][0].lower()}"
    if request.local_traffic_pod_selector != other.local_traffic_pod_selector:
        return (
            f"service {other.service_key} uses the IP; with externalTrafficPolicy Local, only services with the same "
            "selector can share an IP"
        )
    return ""


def _retainable_ips(
    table: _AllocationTable, request: IpRequest, addresses: Iterable[IPAddress]
) -> tuple[IPAddress, ...]:
    """Return the IPs that a service can keep, at most one per IP family."""
    possible = {
        address.version: address
        for address in addresses
        if address in table.all_ranges and address not in table.protected_addresses
    }
    return tuple(possible[family] for family in request.ip_families if family in possible)


def _choose_ips(
    table: _AllocationTable, request: IpRequest, kept: tuple[IPAddress, ...]
) -> tuple[tuple[IPAddress, ...], str]:
    """Return the IPs of a service, and the allocation error (empty if the request is satisfied)."""
    if request.error:
        return kept, request.error
    if request.pool not in table.pools:
        return kept, (
            f"there is no address pool {request.pool}; add it to {POOLS_VARIABLE} in the ConfigMap "
            "weave-net-options, and restart weave-net"
        )
    if not kept and len(table.ips_by_service) >= MAX_SERVICES:
        return (), f"limit of {MAX_SERVICES} services with an external IP reached"
    addresses: list[IPAddress] = []
    problems: list[str] = []
    for family in request.ip_families:
        former = next(
            (
                address
                for address in kept
                if address.version == family and not table.outside_pool_error(request, address)
            ),
            None,
        )
        requested = next((address for address in request.requested_ips if address.version == family), None)
        why = (
            ""
            if requested is None or requested == former
            else (table.outside_pool_error(request, requested) or table.describe_sharing_conflict(request, requested))
        )
        if why:
            return kept, f"cannot allocate {requested}: {why}"
        address = requested or former or table.choose_ip(request, family)
        if address is None:
            problems.append(_pool_exhausted_message(table, request.pool, family))
        else:
            addresses.append(address)
    if problems and (request.requires_all_families or not addresses):
        return kept, problems[0]
    return tuple(addresses), ""


def _pool_exhausted_message(table: _AllocationTable, pool: str, family: int) -> str:
    ranges = table.pools[pool]
    source = VARIABLE if ranges is table.pools[""] else f"the pool {pool} in {POOLS_VARIABLE}"
    if family not in ranges.families:
        return f"{source} has no IPv{family} addresses; add an IPv{family} range to it"
    protected = [ip for ip in table.protected_addresses if ip.version == family and ip in ranges]
    note = f" ({table.protected_addresses[min(protected)]} uses {min(protected)})" if protected else ""
    return f"no IPv{family} address is free in the range {ranges}{note}; extend {source}"


def _allocation_error_message(table: _AllocationTable, request: IpRequest, error: str) -> str:
    """Return a service's allocation error and the conflicts over its IPs as one message; empty if there are none."""
    addresses = table.ips_by_service[request.service_key]
    conflicts = [
        f"conflict over {address}: {why}"
        for address in addresses
        if (why := table.describe_sharing_conflict(request, address))
    ]
    message = "; ".join(filter(None, (error, *conflicts)))
    return f"{message}; the service keeps {_format_addresses(addresses)}" if message and addresses else message


def _other_load_balancer_message(request: IpRequest) -> str:
    namespace, _, name = request.service_key.partition("/")
    return (
        f"the service has the IP {_format_addresses(request.current_ips)} from another load balancer, "
        "so weave ignores it; if "
        f"you uninstalled that load balancer, clear the IP: kubectl -n {namespace} patch service {name} "
        """--subresource=status --type=merge -p '{"status":{"loadBalancer":null}}'"""
    )


def _format_addresses(addresses: Iterable[IPAddress]) -> str:
    return ", ".join(map(str, addresses))
