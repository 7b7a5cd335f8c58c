"""Compute the policy routing that sends replies to external clients out through the ingress NIC. No I/O.

A *secondary uplink* is a NIC that receives requests for external IPs, but does not have the host's default route. A
request from a client behind that NIC's router gets the uplink's number as packet mark and conntrack mark:

    ip rule add fwmark NUMBER iif weave lookup TABLE      also for `iif lo`, which matches the host's resets
    ip route add default via GATEWAY dev NIC table TABLE

The same rule makes the request pass a strict `rp_filter`. The gateway is the BGP peer, or else the next hop of a route
through the NIC, or else the only router from which such requests come. Without a gateway, replies use the main table.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from weave.model.addresses import IPAddress, IPNetwork
from weave.netlink import constants as nl
from weave.netlink.codec import KernelReply, read_fixed_header
from weave.netlink.messages import ROUTE
from weave.netlink.replies import Address, KernelRoute
from weave.nft.hooks import UPLINKS, is_quotable_ifname, quote_ifname
from weave.nft.marks import CT_UPLINK, UPLINK
from weave.nft.routing import FIRST_UPLINK_TABLE, MAX_UPLINKS
from weave.nft.table import IP, NftSet, SetUpdateMethod, Table, address_sets, base_chain

ROUTER_TIMEOUT = "10m"
MAX_ROUTERS = 16


@dataclass(frozen=True, slots=True)
class Uplink:
    """A NIC other than the default NIC that receives requests for external IPs, with its gateway for one IP version."""

    fwmark_index: int
    device: str
    ifindex: int
    ip_version: int
    gateway: IPAddress | None

    @property
    def fwmark(self) -> int:
        """Return the value that marks this uplink's packets."""
        return UPLINK.values[self.fwmark_index - 1]

    @property
    def gateway_mac_set_name(self) -> str:
        """Return the name of the nftables set that records the MACs of the routers on this uplink's LAN."""
        return f"routers{self.ip_version}_{self.ifindex}"


def find_secondary_uplinks(
    vips: Collection[IPAddress],
    bgp_peers: Collection[IPAddress],
    devices: Mapping[int, str],
    addresses: Iterable[Address],
    routes: Sequence[KernelRoute],
    main_table: int,
) -> list[Uplink]:
    """Return the secondary uplinks: the NICs that receive requests for external IPs, besides the default NIC.

    The default NIC is the only NIC with a default route. If several NICs have one, each can be an uplink. An uplink's
    gateway is None if it is not yet known.
    """
    primary = {
        (route.ifindex, route.destination.version)
        for route in routes
        if route.table == main_table and not route.destination.prefixlen
    }
    defaults = [version for _, version in primary]
    gateways: dict[tuple[int, int], IPAddress | None] = {}
    for index, network in _on_link_subnets(addresses, routes, main_table):
        key = (index, network.version)
        is_only_default = key in primary and defaults.count(key[1]) == 1
        if is_only_default or not is_quotable_ifname(devices.get(index, "*")):
            continue
        peers = [peer for peer in bgp_peers if peer in network]
        if key[1] in defaults and (peers or any(vip in network for vip in vips)):
            next_hops = sorted(
                (
                    route
                    for route in routes
                    if route.gateway is not None
                    and (route.ifindex, route.gateway.version) == key
                    and not 0 <= route.table - FIRST_UPLINK_TABLE < MAX_UPLINKS
                ),
                key=lambda route: route.destination.prefixlen,
            )
            gateways[key] = next(iter([*peers, *(route.gateway for route in next_hops)]), None)
    indexes = sorted({index for index, _ in gateways})[:MAX_UPLINKS]
    return [
        Uplink(indexes.index(index) + 1, devices[index], index, version, gateways[index, version])
        for index, version in sorted(gateways)
        if index in indexes
    ]


def _on_link_subnets(
    addresses: Iterable[Address], routes: Sequence[KernelRoute], main_table: int
) -> Iterator[tuple[int, IPNetwork]]:
    """Yield the ifindex and subnet of each address. With DHCPv6, the address is a /128 in an on-link route."""
    for address in addresses:
        if address.cidr.network.num_addresses > 1:
            yield address.ifindex, address.cidr.network
            continue
        for route in routes:
            is_on_link = (route.table, route.ifindex, route.gateway) == (main_table, address.ifindex, None)
            is_subnet = 0 < route.destination.prefixlen < route.destination.max_prefixlen
            if is_on_link and is_subnet and address.cidr.ip in route.destination:
                yield address.ifindex, route.destination


def is_routing_change(notification: KernelReply) -> bool:
    """Return whether a netlink notification about a route or an ip rule requires a resync of the uplinks.

    Routes and rules that weave adds are ignored. When a NIC goes down, the kernel deletes its IPv4 routes without a
    notification. The resync then happens when the NIC comes up and the kernel reports its subnet route.
    """
    if notification.message_type not in (nl.RTM_NEWROUTE, nl.RTM_DELROUTE):
        return notification.message_type == nl.RTM_DELRULE
    table, protocol = read_fixed_header(ROUTE, notification.body)[4:6]
    is_deletion = notification.message_type == nl.RTM_DELROUTE
    return protocol in nl.CONFIGURED_PROTOCOLS and (
        table == nl.RT_TABLE_MAIN or (table == nl.RT_TABLE_COMPAT and is_deletion)
    )


def uplink_fwmark_table(uplinks: Sequence[Uplink], vips: Iterable[IPAddress]) -> Table:
    """Return the nftables table that sets an fwmark on requests that arrive on these uplinks, and on their replies."""
    sets = address_sets("vips", vips)
    requests = list[str]()
    replies = list[str]()
    clearing = list[str]()
    for uplink in uplinks:
        ip = IP[uplink.ip_version]
        ct_value = CT_UPLINK.values[uplink.fwmark_index - 1]
        to_vip = f"ct original {ip} daddr @vips{uplink.ip_version}"
        sets.append(
            NftSet(
                uplink.gateway_mac_set_name,
                f"type ether_addr; flags dynamic,timeout; timeout {ROUTER_TIMEOUT}; size {MAX_ROUTERS};",
                update_method=SetUpdateMethod.DYNAMIC,
            )
        )
        is_routed = f"iifname {quote_ifname(uplink.device)} ct direction original {to_vip} fib saddr . iif oif missing"
        requests += [
            *UPLINK.claim_rules(is_routed, uplink.fwmark, then=CT_UPLINK.set(ct_value)),
            f"ct state new {is_routed} update @{uplink.gateway_mac_set_name} {{ ether saddr }}",
        ]
        if uplink.gateway is not None:
            replies += UPLINK.claim_rules(f"{CT_UPLINK.match(ct_value)} ct direction reply {to_vip}", uplink.fwmark)
        clearing.append(f"{UPLINK.match(uplink.fwmark)} ct direction original {to_vip} {UPLINK.clear()}")
    return Table(
        UPLINKS,
        sets,
        [
            base_chain(UPLINKS, "mark_prerouting", requests),
            base_chain(UPLINKS, "mark_replies", replies),
            base_chain(UPLINKS, "mark_output", replies),
            # A tunnel would route its own packet by the mark of the encapsulated request.
            base_chain(UPLINKS, "clear_mark", clearing),
        ],
    )
