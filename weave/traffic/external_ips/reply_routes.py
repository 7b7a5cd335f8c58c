"""Program the policy routing that sends replies out through the NIC on which the request arrived."""

import errno
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from math import ceil

import trio

from weave.controllers.component import Component
from weave.model.addresses import IPAddress
from weave.net.host import inspection
from weave.netlink import constants as nl
from weave.netlink import messages, policy_routing
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.listener import listen, receive_notifications
from weave.netlink.replies import read_neighbour, read_route
from weave.nft.hooks import UPLINKS
from weave.nft.managed import ManagedTable
from weave.nft.marks import UPLINK
from weave.nft.routing import FIRST_UPLINK_TABLE, MAX_UPLINKS, VIP_PRIORITY
from weave.nft.table import IP, Table
from weave.system.reconciler import Reconciler
from weave.traffic.external_ips.uplinks import Uplink, find_secondary_uplinks, is_routing_change, uplink_fwmark_table

RESYNC_S = 30.0
LEARN_INTERVAL_S = 2.0
"""How often the routers of an uplink are read while its gateway is unknown."""
DEBOUNCE_S = 0.5
"""How long route and rule notifications are collected before they are read."""
_GROUPS = (nl.RTNLGRP_IPV4_ROUTE, nl.RTNLGRP_IPV6_ROUTE, nl.RTNLGRP_IPV4_RULE, nl.RTNLGRP_IPV6_RULE)
IMPACT = "clients behind the router of a second NIC may not reach external IPs"


class ReplyRouteController:
    """Owns the table `weave_uplinks`, and the routing rules and tables of the secondary uplinks."""

    def __init__(self, bridge: str, bgp_peers: Collection[IPAddress]) -> None:
        self._bridge = bridge
        self._bgp_peers = bgp_peers
        self._vips: frozenset[IPAddress] | None = None
        """None while the state of the previous router process must stay unchanged."""
        self._configured_uplinks: Sequence[Uplink] = ()
        """The uplinks without learned gateways."""
        self._resync_at = 0.0
        self._are_uplinks_stale = False
        """Whether the external IPs or the host's routing have changed since the last read began."""
        self._secondary_uplinks: Sequence[Uplink] | None = None
        self._table = ManagedTable("uplink-marks", (UPLINKS,), self._desired_tables, impact=IMPACT)
        self._reconciler = Reconciler("uplinks", self._reconcile, impact=IMPACT)
        self.component = Component(
            name="reply routes", tasks=(self._table.run, self._reconciler.run, self._watch_routing_changes)
        )

    def set_vips(self, vips: frozenset[IPAddress]) -> None:
        """Set the external IPs whose replies need policy routing, and resync the routes if the IPs have changed."""
        if vips != self._vips:
            self._vips = vips
            self._resync()

    def _resync(self) -> None:
        self._are_uplinks_stale = True
        self._reconciler.trigger()

    async def _watch_routing_changes(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Resync reply routes after a link flap, or when a program like systemd-networkd deletes routes or rules."""
        with listen(nl.NETLINK_ROUTE, _GROUPS) as listener:
            task_status.started()
            while True:
                await trio.lowlevel.wait_readable(listener)
                await trio.sleep(DEBOUNCE_S)
                notifications = receive_notifications(listener)
                if self._vips and (notifications is None or any(map(is_routing_change, notifications))):
                    self._resync()

    def _desired_tables(self) -> list[Table] | None:
        if self._secondary_uplinks is None:
            return None
        return [uplink_fwmark_table(self._secondary_uplinks, self._vips or ())] if self._secondary_uplinks else []

    async def _reconcile(self) -> None:
        if self._vips is None:
            return
        now = trio.current_time()
        before = self._secondary_uplinks
        if self._are_uplinks_stale:
            self._are_uplinks_stale = False
            self._resync_at = 0.0
        if is_resync := now >= self._resync_at:
            vips = self._vips
            self._configured_uplinks = await trio.to_thread.run_sync(self._read_uplinks, vips) if vips else ()
            self._resync_at = ceil(now + RESYNC_S)
        uplinks = [
            uplink if uplink.gateway else replace(uplink, gateway=self._learn_gateway(uplink))
            for uplink in self._configured_uplinks
        ]
        if is_resync or uplinks != before:
            due = self._resync_at
            self._resync_at = 0.0  # if this pass fails, the retry writes everything again
            had_table = before is None and self._table.nft_client.table_schema(UPLINKS) is not None
            _sync_rules_and_routes(
                uplinks, _all_routing_table_keys() if had_table else map(_routing_table_key, before or ()), self._bridge
            )
            self._secondary_uplinks = uplinks
            await self._table.apply()
            self._resync_at = due
        if self._vips:
            is_learning = any(uplink.gateway is None for uplink in uplinks)
            self._reconciler.trigger_at(ceil(now + LEARN_INTERVAL_S) if is_learning else self._resync_at)

    def _read_uplinks(self, vips: Collection[IPAddress]) -> list[Uplink]:
        with Netlink() as netlink:
            devices = {link.index: link.name for link in inspection.list_links(netlink) if link.name != self._bridge}
            addresses = inspection.list_addresses(netlink)
            routes = [
                route
                for version in sorted({vip.version for vip in vips})
                for route in map(read_route, netlink.dump(messages.dump_routes(version), "list routes"))
                if route is not None
            ]
        return find_secondary_uplinks(vips, self._bgp_peers, devices, addresses, routes, nl.RT_TABLE_MAIN)

    def _learn_gateway(self, uplink: Uplink) -> IPAddress | None:
        """Infer an uplink's gateway from the source MAC of inbound packets. Return None if several MACs were seen."""
        macs = [key[:6].hex(":") for key in self._table.nft_client.element_keys(UPLINKS, uplink.gateway_mac_set_name)]
        if len(macs) > 1:
            return None
        previous = next(
            (
                known.gateway
                for known in self._secondary_uplinks or ()
                if known.gateway_mac_set_name == uplink.gateway_mac_set_name
            ),
            None,
        )
        with Netlink() as netlink:
            bodies = netlink.dump(messages.dump_neighbours(uplink.ip_version), "list neighbours") if macs else []
        return next(
            (
                neighbour.address
                for neighbour in map(read_neighbour, bodies)
                if neighbour is not None and (neighbour.ifindex, neighbour.mac) == (uplink.ifindex, macs[0])
            ),
            previous,
        )


def remove_reply_routes(bridge: str) -> None:
    """Remove the routing rules and tables of all uplinks, for `weave reset`."""
    _sync_rules_and_routes((), _all_routing_table_keys(), bridge)


def _routing_table_key(uplink: Uplink) -> tuple[int, int]:
    return uplink.ip_version, FIRST_UPLINK_TABLE + uplink.fwmark_index - 1


def _all_routing_table_keys() -> list[tuple[int, int]]:
    return [(version, FIRST_UPLINK_TABLE + number) for version in IP for number in range(MAX_UPLINKS)]


def _sync_rules_and_routes(uplinks: Sequence[Uplink], before: Iterable[tuple[int, int]], bridge: str) -> None:
    """Add the ip rules and routes that send replies out through `uplinks`, and delete the obsolete ones."""
    obsolete = sorted({*before}.difference(map(_routing_table_key, uplinks)))
    with Netlink() as netlink:
        netlink.run_collecting_errors(
            [
                message
                for version, table in obsolete
                for message in (  # most of them do not exist
                    *(policy_routing.delete_rule(version, VIP_PRIORITY, table, iif=iif) for iif in (bridge, "lo")),
                    policy_routing.delete_default_route(version, table),
                )
            ]
        )
        for uplink in uplinks:
            for error in netlink.run_collecting_errors([*_rule_and_route_messages(uplink, bridge)]):
                is_interface_down = (
                    error.code == errno.ENETUNREACH and not inspection.link_by_index(netlink, uplink.ifindex).is_up
                )
                if error.code not in (errno.EEXIST, errno.ENETDOWN) and not is_interface_down:
                    raise NetlinkFailure(f"add the reply route of {uplink.device}", error.code, error.reason)


def _rule_and_route_messages(uplink: Uplink, bridge: str) -> Iterator[Message]:
    version, table = _routing_table_key(uplink)
    if version == 4:
        yield policy_routing.set_src_valid_mark(uplink.ifindex)
    for iif in (bridge, "lo"):
        yield policy_routing.add_fwmark_rule(
            version, VIP_PRIORITY, table, mark=uplink.fwmark, mask=UPLINK.mask, iif=iif
        )
    yield policy_routing.set_default_route(version, table, uplink.ifindex, uplink.gateway)
