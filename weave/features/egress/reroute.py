"""Route the outbound connections of an egress client through weave, if its default route uses another bridge.

A Docker container has its default route and its published ports on `docker_gwbridge`. That route stays, because the
replies of published ports must use it. The router adds this to the container's network namespace:

    table ip weave_reroute     marks the connections that the container opens, and SNATs them to its weave IP
    ip rule add fwmark 0x80001000/0x80001000 iif lo lookup 6785
    ip route add default via BRIDGE_IP dev ethwe0 table 6785

Docker's bridges have only IPv4. A default route through a VPN or a NIC is the user's choice, and stays in use.
"""

import errno
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import trio

from weave.addresses import IPAddress, IPInterface, IPNetwork, ip_address, ip_network
from weave.api.control import ContainerAttachment
from weave.api.text.ids import short_id
from weave.controllers.containers.leases import read_netns_inode
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.features.egress.ruleset import reroute_table
from weave.features.vip.container_route import ROUTE_CHECK_INTERVAL_S
from weave.net.host import inspection
from weave.net.host.former_rules import delete_former_rules
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.netlink import messages, policy_routing
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.conntrack import NatEntry
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.replies import NetworkDevice, read_route
from weave.nft import runner as nft
from weave.nft.conntrack import StaleEntryFilter, delete_stale
from weave.nft.hooks import EGRESS_REROUTE
from weave.nft.kernel import Nftables
from weave.nft.managed import ADVICE
from weave.nft.marks import VIA_EGRESS_IP
from weave.nft.routing import REROUTE_PRIORITY, REROUTE_TABLE
from weave.nft.table import Table, TableSchema, table_deletion_script, table_replacement_script

EXTERNAL_ADDRESS = ip_address("192.0.2.1")
"""The destination of the route lookup that finds the default route. No packet is sent."""


@dataclass(frozen=True, slots=True)
class _DefaultRoute:
    """A container's default route, and the container's interfaces by MAC."""

    link: NetworkDevice
    gateway: IPAddress | None
    source: IPAddress | None
    links_by_mac: Mapping[str, NetworkDevice]


@dataclass(frozen=True, slots=True)
class _Reroute:
    """What the router has added to a network namespace."""

    netns: Path
    netns_inode: str
    table: Table | None
    """None if the table may be that of the previous router process."""


class ContainerRerouter:
    """Owns the nftables table, the ip rule and the routes in the local containers that use an egress IP."""

    def __init__(self, ensure_bridge_ip: Callable[[], Awaitable[IPInterface | None]]) -> None:
        self._ensure_bridge_ip = ensure_bridge_ip
        self._reroutes: dict[str, _Reroute] = {}
        self._direct_until: dict[str, float] = {}
        """When to check the containers again that need no rerouting, or cannot be rerouted."""

    @property
    def rerouted_containers(self) -> Collection[str]:
        """Return the containers whose outbound connections are rerouted."""
        return {container for container, reroute in self._reroutes.items() if reroute.table is not None}

    def has_default_route(self, container: str) -> bool:
        """Return whether a container's default route was found, and rerouted if necessary."""
        return container in self._direct_until or container in self.rerouted_containers

    def adopt(self, attachments: Iterable[ContainerAttachment]) -> None:
        """Assume that the previous router process has rerouted these containers, or that they have just restarted."""
        for attachment in attachments:
            self._direct_until.pop(attachment.container, None)
            if attachment.netns is not None:
                self._reroutes[attachment.container] = _Reroute(
                    attachment.netns, read_netns_inode(str(attachment.netns)), None
                )

    async def sync(self, clients: Iterable[ContainerAttachment], exempt_networks: Collection[IPNetwork]) -> None:
        """Reroute exactly the containers that have one of these interfaces, and a default route on another bridge."""
        interfaces: dict[str, list[ContainerAttachment]] = {}
        for attachment in clients:
            interfaces.setdefault(attachment.container, []).append(attachment)
        now = trio.current_time()
        self._direct_until = {key: end for key, end in self._direct_until.items() if key in interfaces and now < end}
        failures = []
        self._follow_changed_ids(interfaces)
        for container in [*sorted(self._reroutes.keys() - interfaces.keys()), *sorted(interfaces)]:
            try:
                if container not in interfaces:
                    await self._remove(container)
                elif container not in self._direct_until:
                    await self._reroute(container, interfaces[container], exempt_networks)
            except LocalError:  # the namespace does not exist: the container is starting, or has stopped
                self._reroutes.pop(container, None)
            except WeaveError as exc:
                failures.append(f"container {short_id(container)}: {exc}")
        if failures:
            raise EnvironmentFailure(failures[0])

    def _follow_changed_ids(self, interfaces: Mapping[str, Sequence[ContainerAttachment]]) -> None:
        """Keep the reroute of a namespace whose container has a new id, as after a restart of Docker."""
        if not (former_ids := self._reroutes.keys() - interfaces.keys()):
            return
        by_inode = {read_netns_inode(str(first.netns)): key for key, (first, *_) in interfaces.items() if first.netns}
        for former_id in former_ids:
            inode = self._reroutes[former_id].netns_inode
            if inode and inode in by_inode:
                self._reroutes.setdefault(by_inode[inode], self._reroutes.pop(former_id))

    async def _reroute(
        self, container: str, interfaces: Sequence[ContainerAttachment], exempt_networks: Collection[IPNetwork]
    ) -> None:
        netns = interfaces[0].netns
        if netns is None:
            return
        with namespace(netns) as descriptor:
            route = await run_in_netns_async(descriptor, lambda _: _read_default_route())
            link = None if route is None else route.links_by_mac.get(interfaces[0].mac)
            if route is None or link is None or not link.is_up:
                return
            uses_weave = any(route.link.mac == attachment.mac for attachment in interfaces)
            bridge_ip = None if uses_weave or route.link.kind != "veth" else await self._ensure_bridge_ip()
            if route.gateway is None or bridge_ip is None or bridge_ip.version != 4:
                await self._remove(container)
                self._direct_until[container] = trio.current_time() + ROUTE_CHECK_INTERVAL_S
                return
            table = reroute_table(link.name, link.mtu, route.gateway, exempt_networks)
            schema = await run_in_netns_async(descriptor, lambda _: _add_routes(link, bridge_ip.ip))
            before = self._reroutes.get(container)
            if schema is None or not schema.matches(table) or before is None or before.table != table:
                await nft.load(table_replacement_script(table), descriptor, "reroute outbound connections", ADVICE)
                await run_in_netns_async(descriptor, lambda _: delete_former_rules(REROUTE_PRIORITY, [VIA_EGRESS_IP]))
            if schema is None:
                is_stale = partial(_bypasses_weave, route.source, exempt_networks)
                await run_in_netns_async(descriptor, lambda _: _delete_conntrack_entries(is_stale))
            self._reroutes[container] = _Reroute(netns, read_netns_inode(str(netns)), table)

    async def _remove(self, container: str) -> None:
        reroute = self._reroutes.get(container)
        if reroute is not None and reroute.netns_inode == read_netns_inode(str(reroute.netns)):
            with namespace(reroute.netns) as descriptor:
                if await run_in_netns_async(descriptor, lambda _: Nftables().table_schema(EGRESS_REROUTE)):
                    await nft.load(table_deletion_script(EGRESS_REROUTE), descriptor, "stop rerouting", ADVICE)
                    await run_in_netns_async(descriptor, lambda _: _remove_routes())
        self._reroutes.pop(container, None)


def _read_default_route() -> _DefaultRoute | None:
    with Netlink() as netlink:
        try:
            route = read_route(netlink.query(messages.get_route(EXTERNAL_ADDRESS), "look up the default route"))
        except NetlinkFailure as exc:
            if exc.code not in (errno.ENETUNREACH, errno.EHOSTUNREACH):
                raise
            return None
        links = inspection.list_links(netlink)
    link = next((link for link in links if route is not None and link.index == route.ifindex), None)
    if route is None or link is None:
        return None
    return _DefaultRoute(link, route.gateway, route.preferred_source, {link.mac: link for link in links})


def _add_routes(link: NetworkDevice, gateway: IPAddress) -> TableSchema | None:
    """Add the missing routes and the ip rule; return the schema of the nftables table, if it exists."""
    batch = [
        policy_routing.set_loose_rp_filter(link.index),
        messages.add_route(link.index, ip_network(gateway), None, {"table": REROUTE_TABLE}),
        policy_routing.set_default_route(4, REROUTE_TABLE, link.index, gateway),
        policy_routing.add_fwmark_rule(
            4, REROUTE_PRIORITY, REROUTE_TABLE, mark=VIA_EGRESS_IP.value, mask=VIA_EGRESS_IP.value, iif="lo"
        ),
    ]
    with Netlink() as netlink:
        for error in netlink.run_collecting_errors(batch):
            if error.code != errno.EEXIST:
                raise NetlinkFailure("add the route for outbound connections", error.code, error.reason)
    return Nftables().table_schema(EGRESS_REROUTE)


def _remove_routes() -> None:
    """Remove the ip rule and the routes, and the conntrack entries that would keep their SNAT."""
    delete_former_rules(REROUTE_PRIORITY, [VIA_EGRESS_IP])
    with Netlink() as netlink:
        routes = map(read_route, netlink.dump(messages.dump_routes(4), "list routes"))
        added = [route for route in routes if route is not None and route.table == REROUTE_TABLE]
        deletions = [
            messages.delete_route(route.ifindex, route.destination, route.gateway, {"table": REROUTE_TABLE})
            for route in added
        ]
        rule = policy_routing.delete_rule(4, REROUTE_PRIORITY, REROUTE_TABLE, iif="lo")
        for error in netlink.run_collecting_errors([rule, *deletions]):
            if error.code not in (errno.ENOENT, errno.ESRCH):
                raise NetlinkFailure("remove the route for outbound connections", error.code, error.reason)
    route = _read_default_route()
    _delete_conntrack_entries(partial(_was_rerouted, None if route is None else route.source))


def _bypasses_weave(source: IPAddress | None, exempt_networks: Collection[IPNetwork], entry: NatEntry) -> bool:
    """Return whether an outbound flow from the default route's `source` can still move to the egress IP."""
    return (
        entry.client_address == source
        and not entry.has_nat
        and not entry.is_tcp_with_reply
        and not any(entry.server_address in network for network in exempt_networks)
    )


def _was_rerouted(source: IPAddress | None, entry: NatEntry) -> bool:
    return entry.client_address == source and entry.snat_address != source and not entry.is_dnat


def _delete_conntrack_entries(is_stale: Callable[[NatEntry], bool]) -> None:
    with Netlink(NETLINK_NETFILTER) as netlink:
        delete_stale(netlink, StaleEntryFilter(is_stale))
