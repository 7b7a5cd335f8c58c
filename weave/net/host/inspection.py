"""Read devices, addresses, routes and attached containers of this host from the kernel. Blocking."""

import errno
import os
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from weave.errors import WeaveError
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.net import limits, naming
from weave.net.host import uplink
from weave.net.host.namespace import namespace
from weave.net.host.sysctl import enabled_ip_versions
from weave.net.model import Attachment, DatapathConfig, ForeignRoute, UnderlayRoute, in_order
from weave.netlink import messages, policy_routing, vips
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import (
    CONFIGURED_PROTOCOLS,
    IFA_F_DEPRECATED,
    IFA_F_PERMANENT,
    IFA_F_TEMPORARY,
    IFA_F_TENTATIVE,
    RT_TABLE_MAIN,
)
from weave.netlink.replies import (
    Address,
    KernelRoute,
    NetworkDevice,
    read_address,
    read_link,
    read_namespace_id,
    read_neighbour,
    read_next_hop_ifindexes,
    read_route,
)
from weave.system.linux.procfs import list_pids

NAMESPACE_DIRECTORIES = (Path("/run/netns"), Path("/run/docker/netns"))
MIN_ON_LINK_PREFIX_LENGTH = 16
"""A shorter IPv6 route without a gateway is a part of a VPN's default route, such as `::/1` or `2000::/3`."""


@dataclass(frozen=True, slots=True)
class HostVeth:
    """The host end of a container's veth pair."""

    container_id: str
    container_ifname: str
    link: NetworkDevice


def list_host_veths(netlink: Netlink) -> list[HostVeth]:
    """Return all host-side veths, including those detached from the bridge, sorted by container and interface."""
    ends = []
    for link in list_links(netlink):
        owner = naming.parse_veth_owner(link.name, link.alias) if link.kind == "veth" else None
        if owner is not None:
            ends.append(HostVeth(*owner, link))
    return sorted(ends, key=lambda end: (end.container_id, end.container_ifname))


def read_attachment(netlink: Netlink, host_end: HostVeth) -> Attachment | None:
    """Return the container end of a veth pair; None if its namespace is being removed or cannot be identified."""
    if host_end.link.peer_nsid is None:
        return None
    try:
        device = link_by_index(netlink, host_end.link.veth_peer_index, host_end.link.peer_nsid)
        assigned = interface_addresses(netlink, host_end.link.veth_peer_index, host_end.link.peer_nsid)
    except NetlinkFailure:
        return None
    return Attachment(
        host_end.container_id, host_end.container_ifname, device.mac, in_order(assigned), device.mtu, host_end.link.name
    )


def find_namespace(netlink: Netlink, nsid: int) -> Path | None:
    """Return a path to the namespace with this nsid; None if it is not found."""
    return next((path for candidate, path in list_namespaces(netlink) if candidate == nsid), None)


def list_namespaces(netlink: Netlink) -> Iterator[tuple[int | None, Path]]:
    """Yield the nsid and the path of each network namespace that has a name or a running process."""
    seen: set[int] = set()
    for name in _namespace_paths():
        try:
            inode = os.stat(name).st_ino
            if inode in seen:
                continue
            seen.add(inode)
            path = Path(name)
            with namespace(path) as descriptor:
                answer = netlink.query(messages.get_namespace_id(descriptor), "get the id of a namespace")
        except OSError, WeaveError:
            continue
        yield read_namespace_id(answer), path


def link_by_index(netlink: Netlink, index: int, nsid: int | None = None) -> NetworkDevice:
    """Return the device with this index. `nsid` is a namespace's nsid; the default is the current namespace."""
    return read_link(netlink.query(messages.get_link_by_index(index, nsid), "look up a device"))


def list_links(netlink: Netlink) -> list[NetworkDevice]:
    """Return every device."""
    return [read_link(body) for body in netlink.dump(messages.dump_links(), "list devices")]


def list_addresses(netlink: Netlink, index: int = 0, nsid: int | None = None) -> list[Address]:
    """Return the IPs of the device with the ifindex `index`, or by default of all devices.

    `nsid` is the nsid of the namespace to read; the default is the current namespace. The result omits weave's VIPs,
    and the expiring loopback address that makes the kernel delete the VIP routes unless the router renews it.
    """
    bodies = netlink.dump(messages.dump_addresses(index, nsid), "list addresses")
    return [address for address in map(read_address, bodies) if address is not None and not address.is_vip]


def interface_addresses(netlink: Netlink, index: int, nsid: int | None = None) -> list[IPInterface]:
    """Return the addresses of one device, without link-local ones."""
    return [address.cidr for address in list_addresses(netlink, index, nsid) if not address.cidr.ip.is_link_local]


def underlay_addresses(
    netlink: Netlink, config: DatapathConfig, confirmed: Collection[IPAddress]
) -> tuple[IPAddress, ...]:
    """Return this host's underlay addresses. `confirmed` lists this host's source IPs as observed by peers."""
    return uplink.underlay_addresses(
        list_links(netlink), list_addresses(netlink), list_main_routes(netlink), config.devices, confirmed
    )


def find_underlay_route(netlink: Netlink, address: IPAddress, source: IPAddress | None) -> UnderlayRoute | None:
    """Return the route to a peer; None if there is none, or if no rule can name its interface."""
    look_up = partial(messages.get_route, address, source)
    try:
        body = netlink.query(look_up(fib_match=True), "look up a route")
        # With `nexthop_compat_mode=0`, a route lists only the ID of its next hops.
        indexes = read_next_hop_ifindexes(body) or read_next_hop_ifindexes(netlink.query(look_up(), "look up a route"))
        names = frozenset(link_by_index(netlink, index).name for index in indexes)
    except NetlinkFailure:
        return None
    route = read_route(body)
    if route is None or not names or not all(map(naming.is_literal_in_rules, names)):
        return None
    return UnderlayRoute(names, is_default=route.destination.prefixlen == 0)


def default_gateways(netlink: Netlink) -> frozenset[IPAddress]:
    """Return the gateways of the default routes in all tables. The many routes of a routing daemon are not read."""
    routes = _configured_routes(netlink, enabled_ip_versions())
    return frozenset(route.gateway for route in routes if route.gateway and not route.destination.prefixlen)


def on_link_prefixes(netlink: Netlink) -> set[IPNetwork]:
    """Return the subnets of the host's addresses, and the destinations of its on-link IPv6 routes in all tables."""
    routes = _configured_routes(netlink, {6}.intersection(enabled_ip_versions()))
    subnets = {address.cidr.network for address in list_addresses(netlink)}
    return subnets | {route.destination for route in routes if is_on_link_ipv6_route(route)}


def is_on_link_ipv6_route(route: KernelRoute) -> bool:
    """Return whether a route is for an on-link IPv6 prefix. An address from DHCPv6 is a /128, and does not show it."""
    prefix = route.destination
    is_direct = route.gateway is None and route.ifindex != 0  # a multipath route has neither attribute
    return is_direct and prefix.version == 6 and prefix.prefixlen >= MIN_ON_LINK_PREFIX_LENGTH


def _configured_routes(netlink: Netlink, versions: Iterable[int]) -> Iterator[KernelRoute]:
    routes = (
        read_route(body)
        for version in versions
        for protocol in sorted(CONFIGURED_PROTOCOLS)
        for body in netlink.dump(vips.dump_routes(version, protocol), "list the configured routes")
    )
    return filter(None, routes)


def lan_neighbours(netlink: Netlink, own_devices: Collection[str]) -> list[uplink.LanNeighbour] | None:
    """Return the gateways and neighbours of the uplinks; None if an uplink has no ARP."""
    neighbours = [
        read_neighbour(body)
        for version in enabled_ip_versions()
        for body in netlink.dump(messages.dump_neighbours(version), "list neighbours")
    ]
    return uplink.lan_neighbours(
        list_links(netlink), list_addresses(netlink), list_main_routes(netlink), filter(None, neighbours), own_devices
    )


def foreign_container_bridges(netlink: Netlink, config: DatapathConfig) -> frozenset[str]:
    """Return the bridges of other container networks on this host."""
    return uplink.foreign_container_bridges(list_links(netlink), list_main_routes(netlink), config.devices)


def foreign_container_subnets(netlink: Netlink, config: DatapathConfig) -> list[IPNetwork]:
    """Return the subnets of the bridges of other container networks on this host."""
    links = list_links(netlink)
    bridges = uplink.foreign_container_bridges(links, list_main_routes(netlink), config.devices)
    indexes = {link.index for link in links if link.name in bridges}
    addresses = (address.cidr for address in list_addresses(netlink) if address.ifindex in indexes)
    return [address.network for address in addresses if not address.ip.is_link_local]


def uplink_bridges(netlink: Netlink) -> frozenset[str]:
    """Return the bridges that connect this host to a LAN."""
    devices = list_links(netlink)
    bridges = frozenset(device.name for device in devices if device.kind == "bridge")
    return bridges - uplink.foreign_container_bridges(devices, list_main_routes(netlink), ())


def overlay_mtu(netlink: Netlink, config: DatapathConfig) -> int:
    """Return the overlay MTU, computed from the underlay MTU."""
    return uplink.overlay_mtu(
        list_links(netlink),
        list_addresses(netlink),
        list_main_routes(netlink),
        config.devices,
        advertised=config.advertise,
        encryption_overhead=config.sealing,
    )


def underlay_mtu(netlink: Netlink, own_devices: Collection[str]) -> int:
    """Return the lowest MTU of the uplinks."""
    return uplink.underlay_mtu(list_links(netlink), list_addresses(netlink), list_main_routes(netlink), own_devices)


def max_udp_payload(netlink: Netlink, own_devices: Collection[str]) -> int:
    """Return the size of the largest UDP payload that leaves this host without fragmentation."""
    return underlay_mtu(netlink, own_devices) - limits.UDP_OVERHEAD


def overlapping_routes(netlink: Netlink, network: IPNetwork, bridge: str) -> list[ForeignRoute]:
    """Return the host's routes that overlap a network, except the default route and the routes of weave's bridge."""
    overlapping = {
        (route.destination, route.ifindex)
        for route in _main_routes(netlink, network.version)
        if route.destination.prefixlen and route.destination.overlaps(network)
    }
    if not overlapping:
        return []
    names = {link.index: link.name for link in list_links(netlink)}
    assigned = list_addresses(netlink)
    return [
        ForeignRoute(
            destination,
            names.get(device, "a blackhole or multipath route"),
            tuple(address.cidr.ip for address in assigned if address.ifindex == device),
        )
        for destination, device in sorted(overlapping, key=str)
        if names.get(device) != bridge
    ]


def host_addresses(netlink: Netlink, own_devices: Collection[str]) -> dict[IPAddress, str]:
    """Return the host's addresses with their device names, except the addresses on weave's devices."""
    names = {link.index: link.name for link in list_links(netlink)}
    return {
        address.cidr.ip: names[address.ifindex]
        for address in list_addresses(netlink)
        if address.ifindex in names and names[address.ifindex] not in own_devices
    }


def addresses_most_stable_first(netlink: Netlink, own_devices: Collection[str]) -> dict[IPAddress, str]:
    """Return the host's addresses that have passed duplicate address detection, the most stable first.

    The order is: static, then SLAAC or DHCP, then temporary (secondary in IPv4), then deprecated addresses. Ties are
    sorted by address, because the kernel's order changes when an address is added again.
    """

    def rank(address: Address) -> tuple[int, int, bool, bytes]:
        return (
            address.flags & IFA_F_DEPRECATED,
            address.flags & IFA_F_TEMPORARY,
            not address.flags & IFA_F_PERMANENT,
            address.cidr.ip.packed,
        )

    devices = host_addresses(netlink, own_devices)
    return {
        address.cidr.ip: devices[address.cidr.ip]
        for address in sorted(list_addresses(netlink), key=rank)
        if address.cidr.ip in devices and not address.flags & IFA_F_TENTATIVE
    }


def list_main_routes(netlink: Netlink) -> list[KernelRoute]:
    """Return the routes of the main table, of both IP versions."""
    return [*_main_routes(netlink, 4), *_main_routes(netlink, 6)]


def _main_routes(netlink: Netlink, version: int) -> list[KernelRoute]:
    return [route for route in list_routes(netlink, version) if route.table == RT_TABLE_MAIN]


def list_routes(netlink: Netlink, version: int) -> list[KernelRoute]:
    """Return the routes of one IP version, in all tables."""
    try:
        bodies = netlink.dump(messages.dump_routes(version), "list routes")
    except NetlinkFailure:
        if version == 6:
            return []
        raise
    return [route for route in map(read_route, bodies) if route is not None]


def _namespace_paths() -> Iterator[Path | str]:
    for directory in NAMESPACE_DIRECTORIES:
        if directory.is_dir():
            yield from sorted(directory.iterdir())
    yield from (f"/proc/{pid}/ns/net" for pid in list_pids())


def read_ip_rules(netlink: Netlink, version: int) -> list[policy_routing.Rule]:
    """Return the ip rules of one IP version, in the order in which the kernel tries them."""
    try:
        return [*map(policy_routing.read_rule, netlink.dump(policy_routing.dump_rules(version), "list ip rules"))]
    except NetlinkFailure as exc:
        if exc.code not in (errno.EOPNOTSUPP, errno.EAFNOSUPPORT):  # a kernel without policy routing
            raise
        return []
