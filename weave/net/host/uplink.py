"""Select the uplinks among the host's devices, and derive the underlay addresses and the MTU. No I/O."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass

from weave.model.addresses import IPAddress
from weave.net import limits
from weave.netlink.constants import NUD_FAILED, NUD_INCOMPLETE, NUD_NOARP, RT_SCOPE_UNIVERSE
from weave.netlink.replies import Address, KernelRoute, Neighbour, NetworkDevice

INTERNAL_KINDS = frozenset({"bridge", "dummy", "vxlan", "geneve", "tun", "ipvlan"})
"""The kinds of device that other container networks create. Such a device is an uplink only if a default route uses
it."""
NIC_KINDS = frozenset({"", "bond", "team", "vlan"})
"""The kinds of device that are physical NICs, or that bond or split NICs."""
MAX_LAN_NEIGHBOURS = 16
"""The number of neighbours that one probe of the LAN asks. It limits the broadcast traffic."""


@dataclass(frozen=True, slots=True)
class LanNeighbour:
    """A machine on an uplink's LAN, and the local addresses from which to probe it."""

    address: IPAddress
    device: str
    device_mac: str
    source: IPAddress


def lan_neighbours(
    links: Sequence[NetworkDevice],
    addresses: Sequence[Address],
    routes: Sequence[KernelRoute],
    neighbours: Iterable[Neighbour],
    own_devices: Collection[str],
) -> list[LanNeighbour] | None:
    """Return the default gateways, then the resolved and the unresolved neighbours of the uplinks.

    Return None if an uplink is not Ethernet, such as PPP, because ARP cannot test that uplink.
    """
    uplinks = {link.index: link for link in _primary_uplinks(links, addresses, routes, own_devices)}
    if any(not link.mac for link in uplinks.values()):
        return None
    entries = [entry for entry in neighbours if not entry.state & NUD_NOARP]
    entries.sort(key=lambda entry: (bool(entry.state & (NUD_INCOMPLETE | NUD_FAILED)), entry.address.packed))
    targets = [(route.ifindex, route.gateway) for route in routes if route.gateway and _is_default_route(route)]
    targets += [(entry.ifindex, entry.address) for entry in entries]
    selected = []
    for ifindex, target in dict.fromkeys(targets):
        own = [local.cidr for local in addresses if local.ifindex == ifindex and local.cidr.version == target.version]
        if ifindex in uplinks and own:
            source = next((cidr for cidr in own if target in cidr.network), own[0])
            selected.append(LanNeighbour(target, uplinks[ifindex].name, uplinks[ifindex].mac, source.ip))
        if len(selected) == MAX_LAN_NEIGHBOURS:
            break
    return selected


def underlay_addresses(
    links: Sequence[NetworkDevice],
    addresses: Iterable[Address],
    routes: Iterable[KernelRoute],
    own_devices: Collection[str],
    confirmed: Collection[IPAddress] = (),
) -> tuple[IPAddress, ...]:
    """Return the addresses at which other hosts may reach this host.

    The `confirmed` addresses, which peers have seen as this host's source IPs, come first. The addresses of devices
    with a default route come next.
    """
    uplinks = _uplinks(links, routes, own_devices)
    rank = {link.index: position for position, link in enumerate(uplinks)}
    others = {link.index for link in links if link.is_up and not link.is_loopback and link.name not in own_devices}
    usable = [
        address
        for address in addresses
        if address.scope == RT_SCOPE_UNIVERSE
        and (address.ifindex in rank or (address.ifindex in others and address.cidr.ip in confirmed))
    ]
    usable.sort(
        key=lambda address: (
            address.cidr.ip not in confirmed,
            rank.get(address.ifindex, len(rank)),
            address.cidr.version,
        )
    )
    return tuple(dict.fromkeys(address.cidr.ip for address in usable))


def overlay_mtu(
    links: Sequence[NetworkDevice],
    addresses: Sequence[Address],
    routes: Sequence[KernelRoute],
    own_devices: Collection[str],
    *,
    advertised: Collection[IPAddress] = (),
    encryption_overhead: int = 0,
) -> int:
    """Return the overlay MTU: the underlay MTU minus the encapsulation overhead.

    VXLAN over IPv6 has larger headers, and its packets are never fragmented. The MTU is chosen before any peer
    connects, so the IPv6 overhead applies whenever peers could use IPv6. Peers cannot use IPv6 if `advertised`
    contains only IPv4 addresses. `encryption_overhead` is the encryption overhead in bytes.
    """
    overhead = max(
        limits.VXLAN_OVERHEAD_V4 + encryption_overhead,
        limits.VXLAN_OVERHEAD_V6 if _uses_ipv6_underlay(links, addresses, routes, own_devices, advertised) else 0,
    )
    return min(max(underlay_mtu(links, addresses, routes, own_devices) - overhead, limits.MIN_MTU), limits.MAX_MTU)


def underlay_mtu(
    links: Sequence[NetworkDevice],
    addresses: Iterable[Address],
    routes: Sequence[KernelRoute],
    own_devices: Collection[str],
) -> int:
    """Return the lowest MTU of the uplinks, and of the default routes that use them.

    A device can have several default routes: one for each address family, and backup routes with a higher metric.
    """
    primary = {link.index: link.mtu for link in _primary_uplinks(links, addresses, routes, own_devices)}
    if not primary:
        return limits.DEFAULT_UNDERLAY_MTU
    limiting = [route.mtu for route in routes if _is_default_route(route) and route.mtu and route.ifindex in primary]
    return min(limits.MAX_PACKET, *primary.values(), *limiting)


def foreign_container_bridges(
    links: Sequence[NetworkDevice], routes: Iterable[KernelRoute], own_devices: Collection[str]
) -> frozenset[str]:
    """Return the bridges of other container networks and of virtual machines.

    A bridge with the default route or with a NIC is omitted, because it is an uplink.
    """
    defaults = {route.ifindex for route in routes if _is_default_route(route)}
    with_nics = _bridges_with_nics(links)
    return frozenset(
        link.name
        for link in links
        if link.kind == "bridge"
        and link.name not in own_devices
        and link.index not in defaults
        and link.index not in with_nics
    )


def _uses_ipv6_underlay(
    links: Sequence[NetworkDevice],
    addresses: Sequence[Address],
    routes: Sequence[KernelRoute],
    own_devices: Collection[str],
    advertised: Collection[IPAddress],
) -> bool:
    """Return whether peers may reach this host over IPv6."""
    if advertised:
        return any(address.version == 6 for address in advertised)
    primary = {link.index for link in _primary_uplinks(links, addresses, routes, own_devices)}
    versions = {
        address.cidr.version
        for address in addresses
        if address.ifindex in primary and address.scope == RT_SCOPE_UNIVERSE
    }
    return 6 in versions or (bool(primary) and not versions)


def _primary_uplinks(
    links: Sequence[NetworkDevice],
    addresses: Iterable[Address],
    routes: Sequence[KernelRoute],
    own_devices: Collection[str],
) -> list[NetworkDevice]:
    """Return the uplinks with a default route; if there is no default route, all uplinks that have an address."""
    uplinks = _uplinks(links, routes, own_devices)
    defaults = {route.ifindex for route in routes if _is_default_route(route)}
    addressed = {address.ifindex for address in addresses if address.scope == RT_SCOPE_UNIVERSE}
    return [link for link in uplinks if link.index in defaults] or [link for link in uplinks if link.index in addressed]


def _uplinks(
    links: Sequence[NetworkDevice], routes: Iterable[KernelRoute], own_devices: Collection[str]
) -> list[NetworkDevice]:
    """Return the host's uplink devices. The uplinks with a default route come first.

    A bridge that has a NIC as a port is an uplink, because such a bridge has the host's IP (Proxmox, libvirt, LXD).
    """
    defaults = {route.ifindex for route in routes if _is_default_route(route)}
    uplinks = [
        link
        for link in links
        if link.is_up
        and not link.is_loopback
        and not link.master
        and link.name not in own_devices
        and (link.index in defaults | _bridges_with_nics(links) or link.kind not in INTERNAL_KINDS)
    ]
    return sorted(uplinks, key=lambda link: (link.index not in defaults, link.index))


def _bridges_with_nics(links: Iterable[NetworkDevice]) -> frozenset[int]:
    """Return the indexes of the bridges that have a NIC."""
    return frozenset(link.master for link in links if link.master and link.kind in NIC_KINDS)


def _is_default_route(route: KernelRoute) -> bool:
    return route.destination.prefixlen == 0 and route.gateway is not None
