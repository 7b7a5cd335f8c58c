"""Resolve the source and destination arguments of a trace: addresses, hosts, pods, containers, services or names.

No I/O.

An argument may match several addresses. Pairs in a common subnet are preferred, and IPv4 comes before IPv6.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto

from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, ContainerRef, Finding, Host
from weave.api.diagnosis.trace import TraceEndpointReport
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.errors import NotFound
from weave.api.monitoring.workloads import identify_workload
from weave.api.text.names import explain_unknown_name
from weave.api.traffic.services import ServiceReport, find_service
from weave.api.traffic.via import FORWARDER_PREFIX
from weave.defaults import EXTERN_OWNER_ID
from weave.diagnosis.findings.containers import container_display_name, sort_aliases_last
from weave.diagnosis.findings.hosts.host import hosts_by_underlay_ip, local_underlay_ips
from weave.diagnosis.status import DnsStatus, EgressIp, Endpoint, PeerLink, RouterStatus
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPNetwork, ip_address, is_address, parse_address, strip_zone_id, unmap_ipv4
from weave.model.containers.labels import namespace_and_pod_name, pod_key_of
from weave.model.networks import most_specific_subnet

THIS_HOST = "host"
"""The argument that refers to the local host."""
LAN = "lan"
"""The source argument that refers to a client on the hosts' LAN."""
MIN_PREFIX_CHARACTERS = 3
"""The shortest prefix of a container id that is accepted, as in `weave ps`."""
_NO_ENDPOINT = Endpoint("", "", "", (), "", "", False, {})
_DNS_NAME = re.compile(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?")


class UntestablePathError(LocalError):
    """A real client may use the path, but weave cannot probe it. `weave check` reports a warning."""


class EndpointKind(Enum):
    """What has the address of a `TraceEndpoint`."""

    CONTAINER = auto()
    HOST = auto()
    """The weave bridge of a host."""
    SERVICE = auto()
    """A service IP, a VIP or a ClusterIP, which is DNATed to backends."""
    EXTERNAL = auto()
    """Any other address: a client or a server outside the weave network, or an address that nothing has."""


@dataclass(frozen=True, slots=True)
class TraceEndpoint:
    """The source or destination of a trace: one address of one interface."""

    user_argument: str
    address: IPAddress
    overlay_endpoint: Endpoint | None
    """The container or host endpoint with this address; None if there is no such endpoint."""
    virtual_server: VirtualServer | None = None
    """The service IP or VIP with this address, if `weave check` probes the address itself instead of a backend."""

    @property
    def kind(self) -> EndpointKind:
        """Return what has the address."""
        if self.virtual_server is not None:
            return EndpointKind.SERVICE
        if self.overlay_endpoint is None:
            return EndpointKind.EXTERNAL
        return EndpointKind.HOST if self.overlay_endpoint.is_host else EndpointKind.CONTAINER

    @property
    def is_forwarder(self) -> bool:
        """Return whether the endpoint DNATs its ports to a device on a LAN, so that no server listens in it."""
        return self.overlay_endpoint is not None and self.overlay_endpoint.container_id.startswith(FORWARDER_PREFIX)

    @property
    def is_service(self) -> bool:
        """Return whether the address is DNATed to backends."""
        return self.kind is EndpointKind.SERVICE

    @property
    def is_on_overlay(self) -> bool:
        """Return whether an interface on the weave network has the address."""
        return self.kind in (EndpointKind.CONTAINER, EndpointKind.HOST)

    @property
    def host(self) -> Host:
        """Return the endpoint's host; `NO_HOST` if there is no endpoint."""
        return NO_HOST if self.overlay_endpoint is None else self.overlay_endpoint.host

    @property
    def is_load_balanced(self) -> bool:
        """Return whether connections to the address are spread over several backends."""
        return self.virtual_server is not None and len(self.virtual_server.backends) > 1

    @property
    def subnet(self) -> IPNetwork | None:
        """Return the subnet of the address, as configured on the interface."""
        if self.overlay_endpoint is None:
            return None
        return next(address.network for address in self.overlay_endpoint.addresses if address.ip == self.address)

    @property
    def is_host(self) -> bool:
        """Return whether the address belongs to a host rather than a container."""
        return self.kind is EndpointKind.HOST

    @property
    def is_local(self) -> bool:
        """Return whether the address is on this host."""
        return self.overlay_endpoint is not None and self.overlay_endpoint.is_local

    @property
    def display_name(self) -> str:
        """Return the display name for messages."""
        if self.is_host:
            return self.host.nickname
        return self.user_argument if self.overlay_endpoint or self.virtual_server else str(self.address)

    @property
    def container(self) -> ContainerRef | None:
        """Return the endpoint's container; None for a host, or an address that no container has."""
        if self.overlay_endpoint is None or self.is_host:
            return None
        return ContainerRef(self.overlay_endpoint.container_id, self.display_name, self.overlay_endpoint.workload)

    @property
    def pod_key(self) -> tuple[str, str] | None:
        """Return the namespace and the name of the endpoint's pod; None if the endpoint is no pod."""
        return None if self.overlay_endpoint is None else pod_key_of(self.overlay_endpoint.labels)

    def to_json(self) -> TraceEndpointReport:
        """Render the endpoint for the API."""
        record = self.overlay_endpoint or _NO_ENDPOINT
        return {
            "Word": self.user_argument,
            "Address": str(self.address),
            "ContainerID": record.container_id,
            "Interface": record.interface,
            "MAC": record.mac,
            "Peer": record.peer,
            "NickName": record.nickname,
        }


EndpointPairs = list[tuple[TraceEndpoint, TraceEndpoint]]


def find_endpoints(status: RouterStatus, source: str, destination: str) -> tuple[TraceEndpoint, TraceEndpoint]:
    """Resolve source and destination. Raise `LocalError` if no address pair is usable or the source is unknown."""
    return _choose_endpoint_pairs(
        status, _find_source_endpoints(status, source), find_matching_endpoints(status, destination)
    )[0]


def find_endpoint_pairs(
    status: RouterStatus, source: str, destination: str, servers: Sequence[VirtualServer]
) -> list[tuple[TraceEndpoint, TraceEndpoint]]:
    """Return the (source, destination) endpoint pairs to check. An external source has no `record` (None)."""
    args = [endpoint_at(status, parse_address(source))] if is_address(source) else []
    is_external_client = is_external_source(status, source)
    if not is_external_client:
        _reject_scoped_ipv6_address(_find_source_endpoints(status, source), destination)
    senders = args or [TraceEndpoint(LAN, ip_address(text), None) for text in ("0.0.0.0", "::")]  # noqa: S104 - not bound
    service = find_service_by_name_or_ip(status, destination)
    named = [server for server in servers if server.name == (destination if service is None else service["Name"])]
    matching_servers = (
        [server for server in servers if server.address == parse_address(destination)]
        if is_address(destination)
        else [server for server in named if server.is_external_ip and is_external_client]
        or [server for server in named if not server.is_external_ip]
    )
    receivers = [
        TraceEndpoint(destination, server.address, None, server) for server in matching_servers
    ] or find_matching_endpoints(status, destination)
    if is_external_client and receivers[0].overlay_endpoint is None and not matching_servers:
        if not is_external(status, receivers[0]):
            raise NotFound(
                f"no container, host or service has the address {receivers[0].address}; to list the "
                "addresses, run: `weave status endpoints`"
            )
        if receivers[0].address in {*hosts_by_underlay_ip(status), *local_underlay_ips(status).values()}:
            raise UntestablePathError("weave sends no probes from the LAN to a host's own IP; test from the client")
        raise LocalError(
            f"neither {source} nor {destination} is on the weave network; specify a container, a host, a "
            "service or a VIP"
        )
    pairs = _choose_endpoint_pairs(
        status, senders if is_external_client else _find_source_endpoints(status, source), receivers
    )
    if matching_servers or is_external_client:
        return pairs
    # Clients also get the name's addresses that no endpoint has, such as that of a stale record.
    by_version = {src.address.version: src for src, _ in pairs}
    unassigned = [
        (by_version[dst.address.version], dst)
        for dst in _endpoints_by_dns_name(status, destination)
        if dst.overlay_endpoint is None
        and dst.address.version in by_version
        and all(dst != other for _, other in pairs)
    ]
    return sorted([pairs[0], *unassigned, *pairs[1:]], key=lambda pair: pair[0].address.version)


def find_pairs_for_addresses(
    status: RouterStatus,
    client: TraceEndpoint,
    addresses: Sequence[IPAddress],
    servers: Sequence[VirtualServer],
    name: str = "",
) -> EndpointPairs:
    """Return the pairs for a client that connects to some addresses, such as those in the DNS answer for `name`."""
    if client.overlay_endpoint is None:
        raise NotFound(f"no container or host has the source address {client.address}")
    senders = [client, *list_container_addresses(status, client)]
    receivers = []
    for address in addresses:
        services = [
            TraceEndpoint(name or str(address), address, None, server)
            for server in servers
            if server.address == address
        ]
        receivers += services or [endpoint_at(status, address, name)]
    return _choose_endpoint_pairs(status, senders, receivers)


def list_container_addresses(status: RouterStatus, client: TraceEndpoint) -> list[TraceEndpoint]:
    """Return an endpoint for each address of a client's container, on all its interfaces."""
    key = client.overlay_endpoint and (client.host.peer, client.overlay_endpoint.container_id)
    interfaces = (other for other in status.endpoints if (other.peer, other.container_id) == key)
    return [src for other in interfaces for src in _endpoint_per_address(client.user_argument, other)]


def is_external_source(status: RouterStatus, source: str) -> bool:
    """Return whether the source argument refers to a client outside the weave network."""
    if is_address(source):
        return is_external(status, endpoint_at(status, parse_address(source)))
    return source == LAN and not matches_any_endpoint(status, LAN)


def normalise_address_argument(arg: str) -> str:
    """Remove the brackets of an IPv6 address, and convert an IPv4-mapped address to IPv4. Keep any other argument."""
    bare = arg[1:-1] if arg.startswith("[") and arg.endswith("]") else arg
    if not is_address(strip_zone_id(bare)):
        return arg
    address = unmap_ipv4(ip_address(strip_zone_id(bare)))
    return str(address) if address.version == 4 else bare


def _reject_scoped_ipv6_address(senders: Sequence[TraceEndpoint], destination: str) -> None:
    """Raise `UntestablePathError` for an IPv6 address that a client reaches without an IPv6 address from weave."""
    if not is_address(text := strip_zone_id(destination)) or (address := ip_address(text)).version != 6:
        return
    if address.is_link_local or (address.is_loopback and all(src.address.version == 4 for src in senders)):
        raise UntestablePathError("weave does not probe this link-local or loopback address; test from the client")


def find_source_per_ip_version(status: RouterStatus, source: str) -> list[TraceEndpoint]:
    """Return the source's first endpoint of each IP version, IPv4 first. Raise `NotFound` if there is none."""
    by_version = {src.address.version: src for src in reversed(_find_source_endpoints(status, source))}
    return [by_version[version] for version in sorted(by_version)]


def untested_source_notes(status: RouterStatus, source: str, senders: Sequence[TraceEndpoint]) -> list[Finding]:
    """Return a note if the argument `source` matches more containers than those that send the probes."""

    def by_container(endpoints: Sequence[TraceEndpoint]) -> dict[tuple[str, str], TraceEndpoint]:
        return {
            (src.host.peer, src.overlay_endpoint.container_id): src for src in endpoints[::-1] if src.overlay_endpoint
        }

    tested = by_container(senders)
    count = len(by_container(_find_source_endpoints(status, source))) if tested else 0
    if count <= len(tested):
        return []
    addresses = ", ".join(f"{src.address} on {src.host}" for src in tested.values())
    return [codes.SOURCES_PARTLY_TESTED.finding(source=source, count=count, senders=addresses)]


def _find_source_endpoints(status: RouterStatus, source: str) -> list[TraceEndpoint]:
    if not (
        senders := [
            endpoint for endpoint in find_matching_endpoints(status, source) if endpoint.overlay_endpoint is not None
        ]
    ):
        raise NotFound(
            f"no container or host has the source address {source}; an external client must not be in "
            "--ipalloc-range. To list the addresses, run: `weave status endpoints`"
        )
    return senders


def _choose_endpoint_pairs(
    status: RouterStatus, senders: Sequence[TraceEndpoint], receivers: Sequence[TraceEndpoint]
) -> list[tuple[TraceEndpoint, TraceEndpoint]]:
    """Choose a sender for each receiver and address family. If some pairs share a subnet, return only those pairs."""
    pairs = [
        (src, dst)
        for src in senders
        for dst in receivers
        if src.address.version == dst.address.version and src.address != dst.address
    ]
    if not pairs:
        names = f"{senders[0].user_argument} and {receivers[0].user_argument}"
        shared = [src.address for src in senders if any(src.address == dst.address for dst in receivers)]
        if shared and _count_owners(status, shared[0]) > 1:
            raise LocalError(
                f"{names} have the same address {shared[0]}, which is registered for several containers; to list "
                "them, run `weave status endpoints` and `weave status dns`"
            )
        if shared:
            raise UntestablePathError(f"{names} are the same endpoint; specify two different endpoints")
        raise LocalError(f"{names} have no address family in common, so they cannot communicate")
    best: dict[object, tuple[TraceEndpoint, TraceEndpoint]] = {}
    same_subnet = sorted(
        (pair for pair in pairs if any(pair[1].address in subnet for subnet in _on_link_subnets(status, pair[0]))),
        key=lambda pair: -(pair[0].subnet.prefixlen if pair[0].subnet else 0),  # subnets may be nested
    )
    subnets = {address.network for endpoint in status.endpoints for address in endpoint.addresses}
    same_network = [
        (src, dst)
        for src, dst in same_subnet
        if (dst.subnet or most_specific_subnet(dst.address, subnets)) in _on_link_subnets(status, src)
    ]
    for src, dst in same_network or same_subnet or pairs:
        best.setdefault((dst.address.version, dst.overlay_endpoint.mac) if dst.overlay_endpoint else dst, (src, dst))
    return sorted(best.values(), key=lambda pair: pair[0].address.version)


def _on_link_subnets(status: RouterStatus, endpoint: TraceEndpoint) -> tuple[IPNetwork, ...]:
    subnet = endpoint.subnet
    return () if subnet is None else (subnet, *status.sibling_subnets.get(subnet, ()))


def _count_owners(status: RouterStatus, address: IPAddress) -> int:
    """Return the number of containers that have an address, or a DNS record for that address."""
    owners = {(endpoint.peer, endpoint.container_id) for endpoint in status.endpoints if str(address) in endpoint.ips}
    records = (record for record in status.dns_records if record.container_id != EXTERN_OWNER_ID)
    return len(owners | {(record.peer, record.container_id) for record in records if record.ip == str(address)})


def is_external(status: RouterStatus, endpoint: TraceEndpoint) -> bool:
    """Return whether an address is outside the IPAM ranges and outside the subnets of all endpoints."""
    if endpoint.overlay_endpoint is not None or any(endpoint.address in ipam.range for ipam in status.ipam_statuses):
        return False
    return not any(endpoint.address in address.network for other in status.endpoints for address in other.addresses)


def is_hairpin(status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint) -> bool:
    """Return whether a container calls an external IP whose backends are all in other networks. A host DNATs it."""
    server = dst.virtual_server
    if server is None or not server.is_external_ip or src.kind is not EndpointKind.CONTAINER:
        return False
    subnets = {endpoint_at(status, backend).subnet for backend in server.backends}
    return bool(subnets) and subnets.isdisjoint({None, *_on_link_subnets(status, src)})


def is_weave_dns_name(status: RouterStatus, name: str) -> bool:
    """Return whether a name is in a domain for which weave DNS is authoritative."""
    if status.dns is None:
        return False
    domains = filter(None, (status.dns.domain, status.dns.cluster_domain))
    return any(f".{name.lower().rstrip('.')}.".endswith(f".{domain}") for domain in domains)


def is_dns_name(arg: str) -> bool:
    """Return whether an argument has the syntax of a name that a resolver accepts."""
    return not is_address(arg) and _DNS_NAME.fullmatch(arg) is not None


def may_be_external_name(status: RouterStatus, arg: str) -> bool:
    """Return whether an argument may be a DNS name outside weave's domains. A search list may complete a short name."""
    if not is_dns_name(arg) or is_weave_dns_name(status, arg):
        return False
    is_host = arg == THIS_HOST or arg in status.configured_nicknames.values()
    return "." in arg or (not is_host and find_service_by_name_or_ip(status, arg) is None)


def bare_and_qualified_names(dns: DnsStatus | None, name: str) -> set[str]:
    """Return a name as given and with the weave domain, in lower case and without a trailing dot."""
    bare = name.lower().rstrip(".")
    return {bare} if dns is None else {bare, f"{bare}.{dns.domain.rstrip('.')}"}


def endpoint_at(status: RouterStatus, address: IPAddress, arg: str = "") -> TraceEndpoint:
    """Return the trace endpoint (`TraceEndpoint`) with this address."""
    prefix = f"{address}/"  # comparing texts is faster than parsing all addresses of all endpoints
    endpoints = (endpoint for endpoint in status.endpoints if any(text.startswith(prefix) for text in endpoint.cidrs))
    return TraceEndpoint(arg or str(address), address, next(endpoints, None))


def named_endpoint_at(status: RouterStatus, address: IPAddress) -> TraceEndpoint:
    """Return the trace endpoint with this address, titled with its Compose workload, a DNS name or its short id."""
    endpoint = endpoint_at(status, address)
    if endpoint.overlay_endpoint is not None and endpoint.overlay_endpoint.workload:
        return replace(endpoint, user_argument=endpoint.overlay_endpoint.workload)
    rows, ip = status.dns_records, str(address)
    own = sort_aliases_last(record for record in rows if record.ip == ip)
    shared = {record.hostname for record in rows if own and record.container_id != own[0].container_id}
    names = [record.hostname.partition(".")[0] for record in own if record.hostname not in shared]
    if names:
        return endpoint_at(status, address, names[0])
    return endpoint_at(status, address, container_display_name(own[0].container_id, {}) if own else "")


def refers_to_container(arg: str, container: ContainerRef) -> bool:
    """Return whether an argument is a container's name, its id, or a prefix of its id."""
    return arg in (container.container_id, container.name) or (
        len(arg) >= MIN_PREFIX_CHARACTERS and container.container_id.startswith(arg)
    )


def find_bridge_endpoint(status: RouterStatus, host: Host, neighbour: TraceEndpoint) -> TraceEndpoint | None:
    """Return a host's bridge address with the IP version of `neighbour`, preferably in its most specific subnet."""
    candidates = [
        (
            address.network.prefixlen if neighbour.address in address.network else -1,
            TraceEndpoint(host.nickname, address.ip, endpoint),
        )
        for endpoint in status.endpoints
        if endpoint.is_host and endpoint.host == host
        for address in endpoint.addresses
        if address.version == neighbour.address.version
    ]
    return max(candidates, key=lambda candidate: candidate[0])[1] if candidates else None


def link_to_host_of(status: RouterStatus, endpoint: TraceEndpoint) -> PeerLink | None:
    """Return the link from this host to the host of an endpoint; None if there is none, as for a local endpoint."""
    return next(
        (link for link in status.links if endpoint.overlay_endpoint and link.peer == endpoint.overlay_endpoint.peer),
        None,
    )


def underlay_ip_of(status: RouterStatus, endpoint: TraceEndpoint) -> IPAddress | None:
    """Return the underlay IP of the host of an endpoint; None if the endpoint is local or the IP is unknown."""
    link = link_to_host_of(status, endpoint)
    return None if link is None else link.remote_ip


def egress_ip_of(
    status: RouterStatus, endpoint: TraceEndpoint, destination: TraceEndpoint | None = None
) -> EgressIp | None:
    """Return the egress IP of an endpoint. No egress rule applies if the destination is a host's IP."""
    if destination is not None and destination.address in hosts_by_underlay_ip(status):
        return None
    return next((egress for egress in status.egress_ips if str(endpoint.address) in egress.client_ips), None)


def is_group_address(address: IPAddress, sender: TraceEndpoint) -> bool:
    """Return whether an address is a multicast group, or a broadcast address for `sender`."""
    if address.is_multicast or address.packed == b"\xff" * 4:
        return True
    subnet = sender.subnet
    return subnet is not None and subnet.version == 4 and subnet.prefixlen < 31 and address == subnet.broadcast_address


def matches_any_endpoint(status: RouterStatus, arg: str) -> bool:
    """Return whether an argument matches anything on the weave network."""
    try:
        return bool(find_matching_endpoints(status, arg))
    except NotFound:
        return False


def find_matching_endpoints(status: RouterStatus, arg: str) -> list[TraceEndpoint]:
    """Return all matches for an argument, the best first. Raise `NotFound` if there is no match."""
    for candidates in (
        _endpoints_by_service,
        _endpoints_by_address,
        _endpoints_by_host,
        _endpoints_by_pod,
        _endpoints_by_container_id,
        _endpoints_by_dns_name,
        _endpoints_by_workload,
    ):
        matches = list(candidates(status, arg))
        if not matches and arg.endswith("."):
            matches = list(candidates(status, arg[:-1]))
        if matches:
            return matches
    if any(arg in (peer.name, peer.nickname) for peer in status.peers):
        raise NotFound(f"the host {arg} has no address on the weave network; run `weave expose` on that host")
    peers = sorted(peer for peer, nickname in status.configured_nicknames.items() if nickname == arg)
    if len(peers) > 1:
        raise NotFound(f"several hosts have the nickname {arg}; use a peer name: {', '.join(peers)}")
    if "." in arg and status.raw_report is not None and (dns := status.raw_report["DNS"]) is not None:
        raise NotFound(explain_unknown_name(status.raw_report, dns, arg))
    raise NotFound(
        f"{arg!r} is not an address, host, pod, container or name on this network; to list them, run `weave "
        "status endpoints` or `weave status dns`"
    )


def find_service_by_name_or_ip(status: RouterStatus, arg: str) -> ServiceReport | None:
    """Return the service that an argument refers to, by name or by address."""
    services = [] if status.raw_report is None else status.raw_report["Services"]
    return find_service(services, arg, "" if status.dns is None else status.dns.domain) or next(
        (service for service in services if any(vip["Address"] == arg for vip in service.get("Outside", ()))), None
    )


def _endpoints_by_service(status: RouterStatus, arg: str) -> Iterator[TraceEndpoint]:
    """Yield the backends of a service, healthy backends first."""
    service = find_service_by_name_or_ip(status, arg)
    if service is None:
        return
    if not service["Backends"]:
        raise NotFound(f"the service {service['Name']} has no backends; to see its selector, run `weave service ls`")
    for row in sorted(service["Backends"], key=lambda row: row["State"] != "up"):
        yield endpoint_at(status, parse_address(row["Address"]), arg)


def _endpoints_by_address(status: RouterStatus, arg: str) -> Iterator[TraceEndpoint]:
    if is_address(arg.strip()):
        yield endpoint_at(status, parse_address(arg), arg)


def _endpoints_by_host(status: RouterStatus, arg: str) -> Iterator[TraceEndpoint]:
    for endpoint in status.endpoints:
        is_meant = endpoint.is_local if arg == THIS_HOST else arg in (endpoint.peer, endpoint.nickname)
        if endpoint.is_host and is_meant:
            yield from _endpoint_per_address(arg, endpoint)
            return
    if arg == THIS_HOST:
        raise NotFound("this host has no address on the weave network; run `weave expose`")


def _endpoints_by_pod(status: RouterStatus, arg: str) -> Iterator[TraceEndpoint]:
    namespace, slash, name = arg.partition("/")
    if slash:
        for endpoint in status.endpoints:
            if (namespace, name) == namespace_and_pod_name(endpoint.labels, endpoint.container_id):
                yield from _endpoint_per_address(arg, endpoint)


def _endpoints_by_container_id(status: RouterStatus, arg: str) -> Iterator[TraceEndpoint]:
    rows = [row for row in status.endpoints if row.container_id == arg] or [
        row for row in status.endpoints if len(arg) >= MIN_PREFIX_CHARACTERS and row.container_id.startswith(arg)
    ]
    containers = sorted({row.container_id for row in rows})
    if len(containers) > 1:
        raise LocalError(
            f"{len(containers)} containers match the prefix {arg}: {', '.join(containers[:5])}; use a longer prefix"
        )
    for endpoint in rows:
        yield from _endpoint_per_address(arg, endpoint)


def _endpoints_by_dns_name(status: RouterStatus, arg: str) -> Iterator[TraceEndpoint]:
    if status.dns is None:
        return
    names = bare_and_qualified_names(status.dns, arg)
    records = [record for record in status.dns.records if record.hostname.lower().rstrip(".") in names]
    for record in [record for record in records if record.is_peer_reachable] or records:  # as weave DNS answers
        named = endpoint_at(status, ip_address(record.ip), arg)
        yield named
        if named.overlay_endpoint is None or named.is_host:
            continue
        for other in status.endpoints:  # the container's interfaces in other networks
            if other is not named.overlay_endpoint and (other.peer, other.container_id) == (
                named.host.peer,
                named.overlay_endpoint.container_id,
            ):
                yield from _endpoint_per_address(arg, other)


def _endpoints_by_workload(status: RouterStatus, arg: str) -> Iterator[TraceEndpoint]:
    """Yield the containers of a workload such as `shop/web`, those on reachable hosts first."""
    names: dict[str, list[str]] = {}
    if status.dns is not None:
        for record in status.dns.records:
            names.setdefault(record.ip, []).append(record.hostname.removesuffix(f".{status.dns.domain}").rstrip("."))
    reachable = {peer.name for peer in status.peers if peer.is_reachable}
    for endpoint in sorted(status.endpoints, key=lambda row: row.peer not in reachable):
        own_names = next((names[ip] for ip in endpoint.ips if ip in names), [])
        if (
            not endpoint.is_host
            and identify_workload(endpoint.container_id, own_names, endpoint.labels).workload_name == arg
        ):
            yield from _endpoint_per_address(arg, endpoint)


def _endpoint_per_address(arg: str, endpoint: Endpoint) -> Iterator[TraceEndpoint]:
    for address in endpoint.addresses:
        yield TraceEndpoint(arg, address.ip, endpoint)
