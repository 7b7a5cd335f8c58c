"""Read the host's interfaces, and write the kernel state of its VIPs, by netlink. All functions block briefly.

A VIP is not a local address, so no socket of the host is reachable at a VIP, whatever happens to nftables:

    ip neigh add proxy VIP dev eth0                 IPv4: proxy ARP; IPv6: joins the solicited-node multicast group
    ip route add VIP dev weave src 169.254.67.83    a packet that is not DNATed ends on the bridge
    ip address add 169.254.67.83/32 dev lo valid_lft 6      the lease, which the router renews

Proxy ARP needs the route, and the IPv4 route needs the lease address. So if the router crashes or hangs, the kernel
stops answering after `LEASE_S`, and another host can take over. Proxy NDP cannot be made to expire, so it stays
disabled and the router answers neighbour solicitations itself.

With source routing (`ip rule add from SUBNET table 102`), the host's own rule would hide the main table from packets of
that subnet. The owner then puts `ip rule add to VIP lookup main` before it. `reverse_path` does so for the containers.

For a graceful restart, the router extends the lease to `RESTART_LEASE_S`. It also adds each IPv6 VIP to the NIC with
that lifetime, and deletes the address's local route: the kernel then answers NDP, but delivers no packet to a socket.
"""

import errno
import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from ipaddress import IPv4Address, IPv6Address

from weave.model.addresses import IPAddress, IPNetwork, ip_network
from weave.net.host import inspection
from weave.net.host.inspection import read_ip_rules
from weave.net.host.sysctl import enabled_ip_versions, kernel_supports_ipv6
from weave.netlink import constants as nl
from weave.netlink import messages, policy_routing, vips
from weave.netlink.codec import KernelReply, Message, read_fixed_header
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.listener import listen, receive_notifications
from weave.netlink.replies import Address, KernelRoute, read_address, read_neighbour, read_route
from weave.nft.routing import VIP_PRIORITY
from weave.traffic.vip.core.eligibility import LanSnapshot, Nic
from weave.traffic.vip.limits import LEASE_S

LEASE_ADDRESS = IPv4Address("169.254.67.83")
RESTART_LEASE_S = 60
"""The time for a restart or an upgrade. The DNAT rules are not updated in the meantime, so the time is limited."""
_INTERNET: Mapping[int, IPAddress] = {4: IPv4Address("192.88.99.1"), 6: IPv6Address("2001:2::1")}
"""Reserved global addresses, which only a default route covers. They are looked up, and never sent to."""
_MAIN_RULE_PRIORITY = 32766
_ALREADY_GONE = (errno.ENOENT, errno.ESRCH, errno.ENODEV, errno.EADDRNOTAVAIL)


def read_lan(netlink: Netlink, bridge: str) -> LanSnapshot:
    """Read the interfaces, their addresses and the ip rules. `bridge` is the name of the container bridge."""
    addresses = map(read_address, netlink.dump(messages.dump_addresses(), "list addresses"))
    routes = (
        read_route(body)
        for protocol in (
            sorted(nl.CONFIGURED_PROTOCOLS) if kernel_supports_ipv6() else ()
        )  # a routing daemon may have a million
        for body in netlink.dump(vips.dump_routes(6, protocol), "list the on-link IPv6 routes")
    )
    rules = [rule for version in enabled_ip_versions() for rule in read_ip_rules(netlink, version)]
    return LanSnapshot(
        inspection.list_links(netlink), [*filter(None, addresses)], bridge, [*filter(None, routes)], rules
    )


def list_neighbours(netlink: Netlink, nic: Nic) -> list[IPAddress]:
    """Return the unicast addresses in a NIC's neighbour table. Reachable entries come first, and failed ones last."""
    bodies = netlink.dump(messages.dump_neighbours(nic.address.version), "list neighbours")
    entries = [
        entry
        for entry in filter(None, map(read_neighbour, bodies))
        if entry.ifindex == nic.ifindex and not entry.state & nl.NUD_NOARP
    ]
    entries.sort(
        key=lambda entry: (
            bool(entry.state & (nl.NUD_INCOMPLETE | nl.NUD_FAILED)),
            bool(entry.state & nl.NUD_STALE),
            entry.address.packed,
        )
    )
    return [entry.address for entry in entries]


def read_default_route(netlink: Netlink, version: int) -> KernelRoute | None:
    """Return the route that the kernel uses for the Internet; None if there is none."""
    try:
        return read_route(netlink.query(messages.get_route(_INTERNET[version]), "look up the default route"))
    except NetlinkFailure as exc:
        if exc.code not in (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.EACCES, errno.EINVAL):  # last: blackhole
            raise
        return None


def open_lan_change_listener() -> socket.socket:
    """Open a netlink socket that receives the change notifications that `has_lan_changed` reads."""
    return listen(
        nl.NETLINK_ROUTE,
        (
            nl.RTNLGRP_LINK,
            nl.RTNLGRP_IPV4_IFADDR,
            nl.RTNLGRP_IPV6_IFADDR,
            nl.RTNLGRP_IPV4_ROUTE,
            nl.RTNLGRP_IPV6_ROUTE,
            nl.RTNLGRP_IPV4_RULE,
            nl.RTNLGRP_IPV6_RULE,
        ),
    )


def has_lan_changed(listener: socket.socket) -> bool:
    """Return whether an interface, address, ip rule or relevant route has changed since the last call."""
    notifications = receive_notifications(listener)
    return notifications is None or any(map(requires_resync, notifications))


def requires_resync(notification: KernelReply) -> bool:
    """Return whether a netlink notification requires a VIP resync. Lease renewals and unrelated routes do not."""
    if notification.message_type in (nl.RTM_NEWROUTE, nl.RTM_DELROUTE):
        family, _, _, _, table, protocol, *_ = read_fixed_header(messages.ROUTE, notification.body)
        if family == nl.AF_INET6 and table == nl.RT_TABLE_MAIN and protocol in nl.CONFIGURED_PROTOCOLS:
            return True  # it may be an on-link route
        return notification.message_type == nl.RTM_DELROUTE and protocol == messages.PROTOCOL
    if notification.message_type == nl.RTM_NEWRULE:
        rule = policy_routing.read_rule(notification.body)
        return not rule.is_added_by_weave and rule.priority != VIP_PRIORITY
    return notification.message_type != nl.RTM_NEWADDR or LEASE_ADDRESS.packed not in notification.body


def renew_vip_lease(netlink: Netlink) -> None:
    """Add or renew the expiring address on the loopback interface that serves as the VIP lease."""
    netlink.run([vips.set_vip_lease(LEASE_ADDRESS, LEASE_S)], f"renew the VIP lease address {LEASE_ADDRESS}")


def extend_lease_for_restart(netlink: Netlink, nics: Mapping[IPAddress, Nic]) -> None:
    """Extend the VIP lease, so that the kernel keeps answering ARP and NDP for `RESTART_LEASE_S`.

    For each IPv6 VIP, the caller must also call `delete_local_route`.
    """
    netlink.run(
        [
            vips.set_vip_lease(LEASE_ADDRESS, RESTART_LEASE_S),
            *(
                vips.set_expiring_address(nic.ifindex, vip, RESTART_LEASE_S)
                for vip, nic in nics.items()
                if vip.version == 6
            ),
        ],
        "extend the VIP lease for a restart",
    )


def delete_local_route(netlink: Netlink, vip: IPAddress, nic: Nic) -> bool:
    """Delete the local route of an IPv6 VIP. Return False if the kernel, which adds it asynchronously, has none yet."""
    for error in netlink.run_collecting_errors([vips.delete_local_route(nic.ifindex, vip)]):
        if error.code != errno.ESRCH:
            raise NetlinkFailure(f"delete the local route of the VIP {vip}", error.code, error.reason)
        return False
    return True


def end_vip_lease(netlink: Netlink) -> None:
    """Stop the kernel from answering ARP and NDP for the VIPs that a stopped router has kept."""
    _run_deletions(
        netlink,
        [
            messages.delete_address(address.ifindex, address.cidr)
            for address in read_lan(netlink, "").vip_and_lease_addresses
        ],
    )


def add_vips(netlink: Netlink, nics: Mapping[IPAddress, Nic], bridge: int) -> None:
    """Add the routes and proxy entries of VIPs, unless they exist. `bridge` is the index of the container bridge."""
    for nic in {nic for vip, nic in nics.items() if vip.version == 4}:
        netlink.run([vips.disable_proxy_delay(nic.ifindex)], f"set proxy_delay=0 on {nic.ifname}")
    for vip, nic in nics.items():
        netlink.run(
            [
                vips.set_host_route(bridge, vip, LEASE_ADDRESS if vip.version == 4 else None),
                vips.set_proxy_neighbour(nic.ifindex, vip),
            ],
            f"add the route and the proxy neighbour entry of the VIP {vip}",
        )


def remove_vips(netlink: Netlink, nics: Mapping[IPAddress, Nic], bridge: int) -> None:
    """Remove the routes and proxy neighbour entries that `add_vips` added for these VIPs."""
    _run_deletions(
        netlink,
        [
            message
            for vip, nic in nics.items()
            for message in (vips.delete_proxy_neighbour(nic.ifindex, vip), vips.delete_host_route(bridge, vip))
        ],
    )


def read_vip_routes(netlink: Netlink) -> dict[IPAddress, int]:
    """Return a map from each VIP that has a route on this host to the ifindex of the bridge that the route uses."""
    routes = (
        read_route(body)
        for version in enabled_ip_versions()
        for body in netlink.dump(vips.dump_routes(version), "list the routes of VIPs")
    )
    return {route.destination.network_address: route.ifindex for route in routes if route is not None}


def remove_stale_vips(netlink: Netlink, keep: Mapping[IPAddress, Nic], bridge: int, legacy: Sequence[Address]) -> None:
    """Remove the routes and proxy neighbour entries of all VIPs except `keep`. Also remove the `legacy` addresses.

    `legacy` are VIPs that an earlier router process configured as addresses of a NIC. VIPs that are routed to another
    bridge are left unchanged, because they belong to a second router on this host.
    """
    routed = read_vip_routes(netlink)
    proxies = (
        read_neighbour(body)
        for version in enabled_ip_versions()
        for body in netlink.dump(vips.dump_proxy_neighbours(version), "list proxy neighbour entries")
    )
    _run_deletions(
        netlink,
        [
            *(messages.delete_address(address.ifindex, address.cidr) for address in legacy),
            *(
                vips.delete_proxy_neighbour(proxy.ifindex, proxy.address)
                for proxy in proxies
                if proxy is not None
                and proxy.origin_protocol == messages.PROTOCOL
                and routed.get(proxy.address, bridge) == bridge
                and (proxy.address not in keep or keep[proxy.address].ifindex != proxy.ifindex)
            ),
            *(
                vips.delete_host_route(bridge, vip)
                for vip, device in routed.items()
                if device == bridge and vip not in keep
            ),
        ],
    )


def sync_vip_ip_rules(netlink: Netlink, owned: Collection[IPAddress], bridge: int) -> None:
    """Route packets to the owned VIPs by the main table, if the host has ip rules of its own."""
    sync_lookup_main_rules(
        netlink,
        [*map(ip_network, owned)],
        lambda destination: destination.num_addresses == 1 and _are_all_vip_routes_on_bridge(netlink, bridge),
    )


def _are_all_vip_routes_on_bridge(netlink: Netlink, bridge: int) -> bool:
    return all(device == bridge for device in read_vip_routes(netlink).values())


def sync_lookup_main_rules(
    netlink: Netlink, destinations: Collection[IPNetwork], may_delete: Callable[[IPNetwork], bool]
) -> None:
    """Put `to DESTINATION lookup main` before the host's first ip rule, if the host has one.

    Delete weave's other rules of this form, if `may_delete` is true for their destination.
    """
    for version in enabled_ip_versions():
        rules = read_ip_rules(netlink, version)
        present = {(rule.priority, rule.destination) for rule in rules if rule.is_added_by_weave and rule.destination}
        foreign = [
            rule.priority
            for rule in rules
            if not rule.is_added_by_weave
            and rule.priority not in (0, VIP_PRIORITY)
            and rule.priority < _MAIN_RULE_PRIORITY
        ]
        desired = {(min(foreign) - 1, network) for network in destinations if foreign and network.version == version}
        netlink.run(
            [policy_routing.add_lookup_main_rule(*rule) for rule in desired - present], "add an ip rule for a VIP"
        )
        obsolete = [(priority, network) for priority, network in present - desired if may_delete(network)]
        _run_deletions(netlink, [policy_routing.delete_lookup_main_rule(*rule) for rule in obsolete])


def remove_leftover_vips() -> None:
    """Remove the VIPs that a stopped router has kept, for `weave reset`. The bridge must be deleted already."""
    with Netlink() as netlink:
        remove_stale_vips(netlink, {}, 0, ())
        if not read_vip_routes(netlink):  # otherwise a second router on this host uses the rules and the lease
            sync_lookup_main_rules(netlink, (), lambda _destination: True)
            end_vip_lease(netlink)


def _run_deletions(netlink: Netlink, deletions: Sequence[Message]) -> None:
    for error in netlink.run_collecting_errors(deletions):
        if error.code not in _ALREADY_GONE:
            raise NetlinkFailure("remove a VIP from the kernel", error.code, error.reason)
