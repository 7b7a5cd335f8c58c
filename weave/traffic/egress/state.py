"""Derive the egress IP of each container, the routing table of each egress IP, and the exempt destinations. No I/O."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace

from weave.api.traffic.egress import LABEL, EgressRule, parse_egress_label
from weave.api.traffic.via import FORWARDER_PREFIX
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.mesh.views import ConnectionView, PeerView
from weave.model.addresses import (
    IPAddress,
    IPInterface,
    IPNetwork,
    ip_network,
    is_address,
    parse_address,
    parse_host_ip,
)
from weave.model.containers.labels import LABELS_UNKNOWN
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.nft.marks import SOURCE_ROUTE
from weave.traffic.vip.core.election import VipRequest
from weave.traffic.vip.core.eligibility import LanSnapshot, Nic

_REQUEST = VipRequest("what containers send outside", allows_bgp=False)
"""The purpose is a released value of the report."""
MAX_SOURCE_ROUTES = SOURCE_ROUTE.count
"""Each IP version has all values of the mark to itself."""


@dataclass(frozen=True, slots=True)
class EgressClient:
    """One address of a container that must use an egress IP."""

    endpoint: Endpoint
    address: IPInterface
    egress_ip: IPAddress | None
    """None if the container has no egress IP of this IP version. Its outbound traffic is then dropped."""
    via_host: str = ""
    """The host that masquerades the container. `egress_ip` is then only the key of the rule."""


@dataclass(frozen=True, slots=True)
class SourceRoute:
    """A routing table that the host's `ip rule from` selects for some egress IPs, and the mark of their packets."""

    ip_version: int
    table: int
    fwmark: int
    nic_by_egress_ip: Mapping[IPAddress, Nic]


def find_source_routes(egress_ips: Iterable[IPAddress], lan: LanSnapshot) -> list[SourceRoute]:
    """Return a route for each of the first `MAX_SOURCE_ROUTES` routing tables that egress IPs of an IP version use."""
    return [
        SourceRoute(version, table, fwmark, tables[table])
        for version, tables in _group_by_routing_table(egress_ips, lan).items()
        for fwmark, table in zip(SOURCE_ROUTE.values, sorted(tables), strict=False)
    ]


def source_route_limit_warnings(egress_ips: Iterable[IPAddress], lan: LanSnapshot) -> Iterator[str]:
    """Yield a warning for each routing table that `find_source_routes` leaves out."""
    for tables in _group_by_routing_table(egress_ips, lan).values():
        for table in sorted(tables)[MAX_SOURCE_ROUTES:]:
            yield (
                f"{', '.join(map(str, sorted(tables[table], key=address_sort_key)))}: this host uses the main routing "
                f"table instead of table {table}; egress IPs can use {MAX_SOURCE_ROUTES} tables per address family"
            )


def _group_by_routing_table(
    egress_ips: Iterable[IPAddress], lan: LanSnapshot
) -> dict[int, dict[int, dict[IPAddress, Nic]]]:
    """Group the egress IPs to which the host's source routing applies by IP version and routing table."""
    groups: dict[int, dict[int, dict[IPAddress, Nic]]] = {4: {}, 6: {}}
    for address in egress_ips:
        nic = lan.find_nic(address)
        if isinstance(nic, Nic) and (table := lan.find_source_routing_table(address, nic)) is not None:
            groups[address.version].setdefault(table, {})[address] = nic
    return groups


def find_egress_clients(rules: Iterable[EgressRule], endpoints: Iterable[Endpoint]) -> list[EgressClient]:
    """Return the addresses of all containers that must use an egress IP."""
    rules = tuple(rules)
    selected = list[EgressClient]()
    for endpoint in endpoints:
        if endpoint.container == EXPOSE_OWNER_ID or (by_version := select_egress_ips(rules, endpoint)) is None:
            continue
        via = _select_via_rule(rules, endpoint) if by_version else None
        selected += [
            EgressClient(endpoint, address, by_version.get(address.version))
            if via is None
            else EgressClient(endpoint, address, via.egress_ip, via.via_host)
            for address in endpoint.addresses
        ]
    return selected


def _select_via_rule(rules: Iterable[EgressRule], endpoint: Endpoint) -> EgressRule | None:
    """Return the rule with `--via` that applies to a container. The container's label overrides all rules."""
    if LABEL in endpoint.labels:
        return None
    addresses = [address.ip for address in endpoint.addresses]
    matching = (rule for rule in rules if rule.via_host and rule.selects(endpoint.labels, addresses))
    return min(matching, key=rule_precedence, default=None)


def rule_precedence(rule: EgressRule) -> tuple[bool, str, tuple[int, bytes]]:
    """Return a key that sorts the winning rule first: the rules with `--via` by host, then the others by egress IP."""
    return not rule.via_host, rule.via_host, address_sort_key(rule.egress_ip)


def block_protected_egress_ips(clients: Iterable[EgressClient], protected: Collection[IPAddress]) -> list[EgressClient]:
    """Remove each egress IP that is a protected address from its clients, whose outbound traffic is then dropped.

    The egress tables drop inbound packets to an egress IP, which would disconnect the host that has the address.
    """
    return [replace(client, egress_ip=None) if client.egress_ip in protected else client for client in clients]


def find_bypass_ips(
    via_clients: Iterable[EgressClient], container_ips: Iterable[tuple[str, IPAddress]]
) -> frozenset[IPAddress]:
    """Return the other IPs of these local clients, from which a connection would bypass their `--via` host.

    `container_ips` has each IP of each local container. IPv4 is rerouted if the client has an IPv4 address in weave.
    """
    selected: dict[str, set[IPAddress]] = {}
    for client in via_clients:
        selected.setdefault(client.endpoint.container, set()).add(client.address.ip)
    return frozenset(
        ip
        for container, ip in container_ips
        if container in selected and ip not in selected[container]
        if ip.version == 6 or all(address.version == 6 for address in selected[container])
    )


def find_unrouted_clients(
    clients: Iterable[EgressClient],
    snat_ips: Collection[IPAddress],
    bridge_subnets: Collection[IPNetwork],
    protected: Collection[IPAddress],
) -> list[IPInterface]:
    """Return the addresses among `snat_ips` to which the bridge has no connected route.

    Omit protected addresses, because a route to such an address would disconnect a host or the gateway.
    """
    return [
        client.address
        for client in clients
        if client.address.ip in snat_ips
        and client.address.ip not in protected
        and not any(client.address.ip in subnet for subnet in bridge_subnets)
    ]


def select_egress_ips(rules: Iterable[EgressRule], endpoint: Endpoint) -> dict[int, IPAddress] | None:
    """Return a container's egress IP for each IP version; None if no egress rule or label applies.

    The container's label overrides all rules. If several rules match, the lowest egress IP wins. A container with
    unknown labels gets no egress IP if any rule selects by label, so its outbound traffic is dropped.
    """
    if endpoint.container.startswith(FORWARDER_PREFIX):  # it joins its clients' subnets, but must reach its own LAN
        return None
    rules = tuple(rules)
    if LABELS_UNKNOWN in endpoint.labels and any(member.labels for rule in rules for member in rule.selectors):
        return {}
    chosen = parse_egress_label(endpoint.labels)
    if chosen is None:
        addresses = [address.ip for address in endpoint.addresses]
        chosen = tuple(rule.egress_ip for rule in rules if rule.selects(endpoint.labels, addresses))
        if not chosen:
            return None
    return {address.version: address for address in sorted(chosen, key=address_sort_key, reverse=True)}


def vip_requests(
    rules: Iterable[EgressRule], all_clients: Iterable[EgressClient], me: PeerName
) -> dict[IPAddress, VipRequest]:
    """Return a VIP request for each egress IP that an egress rule or a container's label specifies."""
    requests = {
        rule.egress_ip: replace(_REQUEST, owner_policy=rule.owner_policy) for rule in rules if not rule.via_host
    }
    hosts: dict[IPAddress, set[PeerName]] = {}
    for client in all_clients:
        if client.egress_ip is not None and not client.via_host:
            hosts.setdefault(client.egress_ip, set()).add(client.endpoint.peer or me)
    return requests | {
        address: replace(requests.get(address, _REQUEST), backend_hosts=frozenset(peers))
        for address, peers in hosts.items()
    }


def egress_exempt_networks(
    ranges: Iterable[IPNetwork],
    endpoints: Iterable[Endpoint],
    addresses: Iterable[IPAddress],
    peers: Iterable[PeerView],
    connections: Iterable[ConnectionView],
) -> frozenset[IPNetwork]:
    """Return the destinations that are exempt from egress rules: the container subnets and all host IPs.

    `addresses` are this host's addresses and the VIPs.
    """
    advertised = (parse_address(text) for peer in peers for text in peer.addresses if is_address(text))
    connected = (address for view in connections if (address := parse_host_ip(view.address)) is not None)
    return frozenset(
        [
            *ranges,
            *(address.network for endpoint in endpoints for address in endpoint.addresses),
            *map(ip_network, {*addresses, *advertised, *connected}),
        ]
    )


def address_sort_key(address: IPAddress) -> tuple[int, bytes]:
    """Return a key that sorts IPv4 before IPv6."""
    return address.version, address.packed
