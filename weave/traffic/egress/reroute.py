"""Route the outbound connections of an egress client through weave, if its default route uses another bridge.

A Docker container has its default route and its published ports on `docker_gwbridge`. That route stays, because the
replies of published ports must use it. The router adds this to the container's network namespace:

    table ip weave_reroute     marks the connections that the container opens, and SNATs them to its weave IP
    ip rule add fwmark 0x80001000/0x80001000 iif lo lookup 6785
    ip route add default via BRIDGE_IP dev ethwe0 table 6785

Only IPv4 is rerouted; for `--via`, the host rejects the rest (`find_bypass_ips`). A default route through a VPN or a
NIC is the user's choice, and stays in use.
"""

import errno
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial

from weave.api.control import ContainerAttachment
from weave.controllers.containers.namespaces import ContainerNamespace, ManagedNamespaces, raise_first_failure
from weave.errors import LocalError, WeaveError
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, ip_address, ip_network
from weave.net.containers.namespace_state import DEFAULT_DESTINATION, NamespaceRoute, NamespaceScope, NamespaceState
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.conntrack import NatEntry
from weave.netlink.policy_routing import SocketRule
from weave.netlink.replies import KernelRoute, read_route
from weave.nft.conntrack import StaleEntryFilter, delete_stale
from weave.nft.hooks import EGRESS_REROUTE
from weave.nft.marks import VIA_EGRESS_IP
from weave.nft.routing import REROUTE_PRIORITY, REROUTE_TABLE
from weave.traffic.egress.ruleset import EgressTableContents, is_query_to, reroute_table
from weave.traffic.vip.kernel.container_route import ROUTE_CHECK_INTERVAL_S

EXTERNAL_ADDRESS = ip_address("192.0.2.1")
"""The destination of the route lookup that finds the default route. No packet is sent."""
_MARK_RULE = SocketRule(
    4, REROUTE_PRIORITY, REROUTE_TABLE, fwmark=VIA_EGRESS_IP.value, fwmask=VIA_EGRESS_IP.value, iif="lo"
)


class ContainerRerouter:
    """Requests the nftables table, the ip rule and the routes in the local containers that use an egress IP."""

    def __init__(self, ensure_bridge_ip: Callable[[], Awaitable[IPInterface | None]]) -> None:
        self._ensure_bridge_ip = ensure_bridge_ip
        self._namespaces = ManagedNamespaces(
            NamespaceScope(
                tables=[EGRESS_REROUTE],
                rule_priorities=[REROUTE_PRIORITY],
                routing_tables=[REROUTE_TABLE],
                after_table_deleted=_delete_rerouted_flows,
            )
        )
        self._errors: Mapping[str, WeaveError] = {}

    @property
    def rerouted_containers(self) -> Collection[str]:
        """Return the containers whose outbound connections are rerouted."""
        return {container for container, state in self._namespaces.applied_states.items() if state.tables}

    def has_default_route(self, container: str) -> bool:
        """Return whether a container's default route was found, and rerouted if necessary."""
        state = self._namespaces.applied_states.get(container)
        return state is not None and (bool(state.tables) or container not in self._errors)

    def adopt(self, attachments: Iterable[ContainerAttachment]) -> None:
        """Assume that the previous router process has rerouted these containers, or that they have just restarted."""
        self._namespaces.adopt(attachments)

    async def sync(self, clients: Iterable[ContainerAttachment], contents: EgressTableContents) -> None:
        """Reroute exactly the containers that have one of these interfaces, and a default route on another bridge."""
        self._errors = await self._namespaces.sync(clients, partial(self._desired_state, contents))
        raise_first_failure(self._errors)

    async def _desired_state(self, contents: EgressTableContents, netns: ContainerNamespace) -> NamespaceState:
        link = netns.require_link(netns.attachments[0])
        route = await netns.run(_read_default_route)
        uplink = next((device for device in netns.links if route is not None and device.index == route.ifindex), None)
        if route is None or uplink is None:
            raise LocalError("the container has no default route")
        uses_weave = any(uplink.mac == attachment.mac for attachment in netns.attachments)
        bridge_ip = None if uses_weave or uplink.kind != "veth" else await self._ensure_bridge_ip()
        if route.gateway is None or bridge_ip is None or bridge_ip.version != 4:
            return NamespaceState(cache_s=ROUTE_CHECK_INTERVAL_S)
        ips = {address.ip for attachment in netns.attachments for address in attachment.addresses}
        resolvers = contents.resolvers if ips & contents.local_via_clients else ()
        is_stale = partial(_bypasses_weave, route.preferred_source, contents.exempt_networks, resolvers)
        return NamespaceState(
            tables=[reroute_table(link.name, link.mtu, route.gateway, contents.exempt_networks, resolvers)],
            rules=[_MARK_RULE],
            routes=[
                NamespaceRoute(REROUTE_TABLE, ip_network(bridge_ip.ip), link.index),
                NamespaceRoute(REROUTE_TABLE, DEFAULT_DESTINATION[4], link.index, bridge_ip.ip),
            ],
            loose_rp_filter_ifindexes=[link.index],
            after_table_created=partial(_delete_conntrack_entries, is_stale),
        )


def _read_default_route() -> KernelRoute | None:
    with Netlink() as netlink:
        try:
            return read_route(netlink.query(messages.get_route(EXTERNAL_ADDRESS), "look up the default route"))
        except NetlinkFailure as exc:
            if exc.code not in (errno.ENETUNREACH, errno.EHOSTUNREACH):
                raise
            return None


def _delete_rerouted_flows() -> None:
    """Delete the conntrack entries that would keep their SNAT to the weave IP."""
    route = _read_default_route()
    _delete_conntrack_entries(partial(_was_rerouted, None if route is None else route.preferred_source))


def _bypasses_weave(
    source: IPAddress | None, exempt_networks: Collection[IPNetwork], resolvers: Collection[IPAddress], entry: NatEntry
) -> bool:
    """Return whether an outbound flow from the default route's `source` can still move to the egress IP."""
    return (
        entry.client_address == source
        and not entry.has_nat
        and not entry.is_tcp_with_reply
        and not is_query_to(resolvers, entry)
        and not any(entry.server_address in network for network in exempt_networks)
    )


def _was_rerouted(source: IPAddress | None, entry: NatEntry) -> bool:
    return entry.client_address == source and entry.snat_address != source and not entry.is_dnat


def _delete_conntrack_entries(is_stale: Callable[[NatEntry], bool]) -> None:
    with Netlink(NETLINK_NETFILTER) as netlink:
        delete_stale(netlink, StaleEntryFilter(is_stale))
