"""Resolve the next hop to other hosts on the same LAN. Blocking."""

from collections.abc import Sequence
from dataclasses import dataclass

from weave.model.addresses import IPAddress, IPNetwork
from weave.net.bridge.devices import find_device
from weave.net.direct.table import LanRoute
from weave.net.host.inspection import link_by_index
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NUD_FAILED, NUD_INCOMPLETE
from weave.netlink.replies import read_neighbour, read_route


@dataclass(frozen=True, slots=True)
class DirectPeer:
    """A peer on the same LAN, to which container traffic may be sent without VXLAN."""

    address: IPAddress
    """The peer's underlay address."""
    own_subnets: tuple[IPNetwork, ...]
    """The `--direct-subnets` of this host."""
    subnets: tuple[IPNetwork, ...]
    """The `--direct-subnets` of the peer."""
    is_reachable: bool
    """The peer's router is reachable and can answer probes."""


def find_lan_route(netlink: Netlink, address: IPAddress) -> LanRoute | str:
    """Return the next hop for a peer, or the reason why the peer is not on the same LAN."""
    try:
        route = read_route(netlink.query(messages.get_route(address), f"find the route to {address}"))
        if route is None or route.preferred_source is None:
            return f"there is no route to {address}"
        if route.gateway is not None:
            return f"{address} is not on the same LAN: the gateway {route.gateway} is in between"
        device = link_by_index(netlink, route.ifindex)
        neighbour = read_neighbour(netlink.query(messages.get_neighbour(route.ifindex, address), f"look up {address}"))
    except NetlinkFailure as exc:
        return f"the MAC of {address} is not known: {exc}"
    if neighbour is None or not neighbour.mac or neighbour.state & (NUD_FAILED | NUD_INCOMPLETE):
        return f"the MAC of {address} is not known yet"
    return LanRoute(device.name, device.index, route.preferred_source, device.mac, neighbour.mac)


def route_device_exists(netlink: Netlink, route: LanRoute) -> bool:
    """Return whether the device of a route still exists. The kernel rejects rules for a missing device."""
    device = find_device(netlink, route.device)
    return device is not None and device.index == route.ifindex


def untrusted_lan_reason(peer: DirectPeer, source: IPAddress) -> str:
    """Return why this host and `peer` do not trust the LAN between them; empty if both hosts trust it.

    A host trusts the LAN if one of its `--direct-subnets` contains the underlay addresses of both hosts.
    """
    for subnets, which in ((peer.own_subnets, "this"), (peer.subnets, "that")):
        if not _are_in_same_subnet(subnets, source, peer.address):
            return f"{source} and {peer.address} are not in one of the --direct-subnets of {which} host"
    return ""


def _are_in_same_subnet(subnets: Sequence[IPNetwork], *addresses: IPAddress) -> bool:
    return any(all(address in subnet for address in addresses) for subnet in subnets)
