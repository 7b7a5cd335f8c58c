"""Read the host's interfaces, and write the kernel state of its VIPs, by netlink. All functions block briefly.

A VIP is not a local address, so no socket of the host is reachable at a VIP, whatever happens to nftables:

    ip neigh add proxy VIP dev eth0                 IPv4: proxy ARP; IPv6: joins the solicited-node multicast group
    ip route add VIP dev weave src 169.254.67.83    a packet that is not DNATed ends on the bridge
    ip address add 169.254.67.83/32 dev lo valid_lft 6      the lease, which the router renews

Proxy ARP needs the route, and the IPv4 route needs the lease address. So if the router crashes or hangs, the kernel
stops answering after `LEASE_S`, and another host can take over. Proxy NDP cannot be made to expire, so it stays
disabled and the router answers neighbour solicitations itself.

For a graceful restart, the router extends the lease to `RESTART_LEASE_S`. It also adds each IPv6 VIP to the NIC with
that lifetime, and deletes the address's local route: the kernel then answers NDP, but delivers no packet to a socket.
"""

import errno
import socket
from collections.abc import Mapping, Sequence
from ipaddress import IPv4Address

from weave.addresses import IPAddress
from weave.features.vip.eligibility import Lan, Nic
from weave.net.host import inspection
from weave.net.host.sysctl import has_ipv6
from weave.netlink import constants as nl
from weave.netlink import messages, vips
from weave.netlink.codec import KernelReply, Message, read_header
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.listener import listen, receive_notifications
from weave.netlink.replies import Address, read_address, read_neighbour, read_route

LEASE_ADDRESS = IPv4Address("169.254.67.83")
LEASE_S = 6
RESTART_LEASE_S = 60
"""The time for replacing the router's pod. The DNAT rules are not updated in the meantime, so the time is limited."""
_ALREADY_GONE = (errno.ENOENT, errno.ESRCH, errno.ENODEV, errno.EADDRNOTAVAIL)


def read_lan(netlink: Netlink, bridge: str) -> Lan:
    """Read the interfaces and their addresses. `bridge` is the name of the container bridge."""
    addresses = map(read_address, netlink.dump(messages.dump_addresses(), "list addresses"))
    return Lan(inspection.links(netlink), [*filter(None, addresses)], bridge)


def watch_lan() -> socket.socket:
    """Open a netlink socket that receives the change notifications that `has_changed` reads."""
    return listen(
        nl.NETLINK_ROUTE,
        (nl.RTNLGRP_LINK, nl.RTNLGRP_IPV4_IFADDR, nl.RTNLGRP_IPV6_IFADDR, nl.RTNLGRP_IPV4_ROUTE, nl.RTNLGRP_IPV6_ROUTE),
    )


def has_changed(listener: socket.socket) -> bool:
    """Return whether an interface or an address has changed, or a VIP has lost its route, since the last call."""
    notifications = receive_notifications(listener)
    return notifications is None or any(map(is_change, notifications))


def is_change(notification: KernelReply) -> bool:
    """Return whether a netlink notification requires a VIP resync. Lease renewals and unrelated routes do not."""
    if notification.kind in (nl.RTM_NEWROUTE, nl.RTM_DELROUTE):
        protocol: int = read_header(messages.ROUTE, notification.body)[5]
        return notification.kind == nl.RTM_DELROUTE and protocol == messages.PROTOCOL
    return notification.kind != nl.RTM_NEWADDR or LEASE_ADDRESS.packed not in notification.body


def renew_lease(netlink: Netlink) -> None:
    """Add or renew the expiring address on the loopback interface that serves as the VIP lease."""
    netlink.run([vips.set_lease(LEASE_ADDRESS, LEASE_S)], f"renew the VIP lease address {LEASE_ADDRESS}")


def extend_lease(netlink: Netlink, nics: Mapping[IPAddress, Nic]) -> None:
    """Extend the VIP lease, so that the kernel keeps answering ARP and NDP for `RESTART_LEASE_S`.

    For each IPv6 VIP, the caller must also call `delete_local_route`.
    """
    netlink.run(
        [
            vips.set_lease(LEASE_ADDRESS, RESTART_LEASE_S),
            *(
                vips.set_expiring_address(nic.index, vip, RESTART_LEASE_S)
                for vip, nic in nics.items()
                if vip.version == 6
            ),
        ],
        "extend the VIP lease for a restart",
    )


def delete_local_route(netlink: Netlink, vip: IPAddress, nic: Nic) -> bool:
    """Delete the local route of an IPv6 VIP. Return False if the kernel, which adds it asynchronously, has none yet."""
    for error in netlink.run_all([vips.delete_local_route(nic.index, vip)]):
        if error.code != errno.ESRCH:
            raise NetlinkFailure(f"delete the local route of the VIP {vip}", error.code, error.reason)
        return False
    return True


def end_lease(netlink: Netlink) -> None:
    """Stop the kernel from answering ARP and NDP for the VIPs that a stopped router has kept."""
    _delete(netlink, [messages.delete_address(item.index, item.interface) for item in read_lan(netlink, "").expiring])


def add_vips(netlink: Netlink, nics: Mapping[IPAddress, Nic], bridge: int) -> None:
    """Add the routes and proxy entries of VIPs, unless they exist. `bridge` is the index of the container bridge."""
    for nic in {nic for vip, nic in nics.items() if vip.version == 4}:
        netlink.run([vips.disable_proxy_delay(nic.index)], f"set proxy_delay=0 on {nic.device}")
    for vip, nic in nics.items():
        netlink.run(
            [vips.set_route(bridge, vip, LEASE_ADDRESS if vip.version == 4 else None), vips.set_proxy(nic.index, vip)],
            f"add the route and the proxy neighbour entry of the VIP {vip}",
        )


def remove_vips(netlink: Netlink, nics: Mapping[IPAddress, Nic], bridge: int) -> None:
    """Remove the routes and proxy neighbour entries that `add_vips` added for these VIPs."""
    _delete(
        netlink,
        [
            message
            for vip, nic in nics.items()
            for message in (vips.delete_proxy(nic.index, vip), vips.delete_route(bridge, vip))
        ],
    )


def routed_vips(netlink: Netlink) -> dict[IPAddress, int]:
    """Return a map from each VIP that has a route on this host to the ifindex of the bridge that the route uses."""
    routes = (
        read_route(body)
        for version in _versions()
        for body in netlink.dump(vips.dump_routes(version), "list the routes of VIPs")
    )
    return {route.destination.network_address: route.device for route in routes if route is not None}


def remove_others(netlink: Netlink, keep: Mapping[IPAddress, Nic], bridge: int, legacy: Sequence[Address]) -> None:
    """Remove the routes and proxy neighbour entries of all VIPs except `keep`. Also remove the `legacy` addresses.

    `legacy` are VIPs that an earlier router process configured as addresses of a NIC. VIPs that are routed to another
    bridge are left unchanged, because they belong to a second router on this host.
    """
    routed = routed_vips(netlink)
    proxies = (
        read_neighbour(body)
        for version in _versions()
        for body in netlink.dump(vips.dump_proxies(version), "list proxy neighbour entries")
    )
    _delete(
        netlink,
        [
            *(messages.delete_address(item.index, item.interface) for item in legacy),
            *(
                vips.delete_proxy(item.device, item.address)
                for item in proxies
                if item is not None
                and item.protocol == messages.PROTOCOL
                and routed.get(item.address, bridge) == bridge
                and (item.address not in keep or keep[item.address].index != item.device)
            ),
            *(vips.delete_route(bridge, vip) for vip, device in routed.items() if device == bridge and vip not in keep),
        ],
    )


def _versions() -> tuple[int, ...]:
    return (4, 6) if has_ipv6() else (4,)


def _delete(netlink: Netlink, deletions: Sequence[Message]) -> None:
    for error in netlink.run_all(deletions):
        if error.code not in _ALREADY_GONE:
            raise NetlinkFailure("remove a VIP from the kernel", error.code, error.reason)
