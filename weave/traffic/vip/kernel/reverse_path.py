"""Let the packets of VIPs pass a strict reverse path filter, on every host that forwards or bridges them.

With source routing (`ip rule add from SUBNET table 102`), the host's own rule would hide the route between a machine in
that subnet and a container, from forwarding and from the filter. This rule therefore precedes the host's rules:

    ip rule add to CONTAINER_RANGE lookup main

With br_netfilter, a netfilter reverse path filter (`fib saddr . mark . iif oif`, `-m rpfilter --validmark`) sees a
frame that another host has forwarded over the bridge, and finds that the route to its external source does not use the
bridge. The filter's FIB lookup uses the frame's mark, so these rules give it another answer, for each IP version:

    ip rule add from CONTAINER_RANGE fwmark MARK iif lo lookup 6790
    ip route add default dev weave table 6790

No packet is routed by them, because the host's own packets lack the marks. A packet from a NIC or a local container
gains nothing: only frames from a tunnel to a container match. The sysctl `rp_filter` skips bridged frames.
"""

import errno
from collections.abc import Collection, Sequence
from math import ceil

import trio

from weave.controllers.component import Component
from weave.controllers.networks.firewall.vip_gateways import VipGatewayController
from weave.model.addresses import IPNetwork
from weave.net.host import inspection
from weave.netlink import policy_routing
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.nft.marks import RP_FILTER_MARKS
from weave.nft.routing import RP_FILTER_TABLE, VIP_PRIORITY
from weave.system.reconciler import Reconciler
from weave.traffic.vip.controller import ADOPTION_S, VipController
from weave.traffic.vip.kernel.lan import sync_lookup_main_rules

RESYNC_S = 30.0


class RpFilterRuleController:
    """Owns the ip rules and routes. Those of an IP version exist while a VIP or a gateway of it is requested."""

    def __init__(
        self, bridge: str, ranges: Collection[IPNetwork], vips: VipController, gateways: VipGatewayController
    ) -> None:
        self._bridge = bridge
        self._container_ranges = ranges
        self._vips = vips
        self._gateways = gateways
        self._ranges_with_rules: set[IPNetwork] = set()
        """The container ranges that may have rules. The rules of other ranges are left unchanged."""
        self._reconciler = Reconciler(
            "reverse-path",
            self._reconcile,
            impact="source routing or a reverse path filter may drop the packets of external IPs and egress IPs",
        )
        self.component = Component(name="reverse path", tasks=(self._reconciler.run, self._remove_leftover_rules))
        vips.subscribe(self._claims_changed)
        gateways.on_requests_changed.subscribe(self._claims_changed)
        vips.on_lan_changed.subscribe(self._reconciler.trigger)

    def _ranges_needing_rules(self) -> set[IPNetwork]:
        versions = self._gateways.requested_ip_versions.union(vip.version for vip in self._vips.requested_vips())
        return {network for network in self._container_ranges if network.version in versions}

    def _claims_changed(self) -> None:
        if self._ranges_needing_rules() != self._ranges_with_rules:
            self._reconciler.trigger()

    async def _remove_leftover_rules(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Remove the unneeded rules of the previous router process, once the features have requested their VIPs."""
        task_status.started()
        await trio.sleep(ADOPTION_S)
        self._ranges_with_rules.update(self._container_ranges)
        self._reconciler.trigger()

    async def _reconcile(self) -> None:
        needed = self._ranges_needing_rules()
        self._ranges_with_rules |= needed
        if not self._ranges_with_rules:
            return
        with Netlink() as netlink:
            sync_lookup_main_rules(netlink, needed, lambda network: network in self._ranges_with_rules)
        for version in RP_FILTER_MARKS:
            if ranges := [network for network in needed if network.version == version]:
                _add_rules_and_route(self._bridge, version, ranges)
                self._reconciler.trigger_at(ceil(trio.current_time() + RESYNC_S))
            elif any(network.version == version for network in self._ranges_with_rules):
                _remove_rules_and_route(version)
        self._ranges_with_rules = needed


def _add_rules_and_route(bridge: str, version: int, ranges: Sequence[IPNetwork]) -> None:
    rules = [
        policy_routing.add_fwmark_rule(
            version, VIP_PRIORITY, RP_FILTER_TABLE, mark=mark.value, mask=mark.mask, iif="lo", source=network
        )
        for network in ranges
        for mark in RP_FILTER_MARKS[version]
    ]
    with Netlink() as netlink:
        errors = netlink.run_collecting_errors(rules)
        # A kernel without ip rules would put the route into the main table.
        if all(error.code == errno.EEXIST for error in errors):
            errors = netlink.run_collecting_errors(
                [
                    policy_routing.set_default_route(version, RP_FILTER_TABLE, link.index, None)
                    for link in inspection.list_links(netlink)
                    if link.name == bridge
                ]
            )
    for error in errors:
        # The bridge of a host without containers may be down or have IPv6 disabled, and a kernel may lack ip rules.
        if error.code not in (errno.EEXIST, errno.ENETDOWN, errno.EACCES, errno.EAFNOSUPPORT, errno.EOPNOTSUPP):
            raise NetlinkFailure(f"add the route for IPv{version} reverse path filters", error.code, error.reason)


def _remove_rules_and_route(version: int) -> None:
    deletion = policy_routing.delete_rule(version, VIP_PRIORITY, RP_FILTER_TABLE, iif="lo")
    with Netlink() as netlink:
        while not (errors := netlink.run_collecting_errors([deletion])):  # each request deletes one rule
            pass
        if errors[0].code == errno.ENOENT:  # a kernel without ip rules would delete the route of the main table
            netlink.run_collecting_errors([policy_routing.delete_default_route(version, RP_FILTER_TABLE)])


def remove_rp_filter_rules() -> None:
    """Remove the routes and their ip rules, if they exist."""
    for version in RP_FILTER_MARKS:
        _remove_rules_and_route(version)
