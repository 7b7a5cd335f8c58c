"""Add an on-link route to the range of each joined cluster, in the containers and on the bridge.

A container keeps its address and prefix length, so a running container needs no restart. Only interfaces in the default
subnet get routes: other subnets are isolated from the default subnet, and so from other clusters too. The routes have a
metric of their own, by which a later router process recognises them.
"""

import errno
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio

from weave.addresses import IPAddress, IPInterface, IPNetwork, is_subnet_of
from weave.api.control import ContainerAttachment
from weave.api.text.ids import short_id
from weave.errors import EnvironmentFailure, WeaveError
from weave.net.containers.default_route import RTM_DELROUTE, modified_route_message, route_metric
from weave.net.host import inspection, sysctl
from weave.net.host.namespace import OWN, namespace, run_in_netns_async
from weave.netlink import messages
from weave.netlink.codec import Message, attribute
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import RT_TABLE_MAIN, RTA_PREFSRC
from weave.netlink.replies import read_route
from weave.system.reconciler import Reconciler

METRIC = 6785
DEBOUNCE_S = 0.05
RESYNC_S = 60.0
"""The interval at which deleted routes are restored. A resync enters the namespace of every container."""
RETRY_S = 0.25
GRACE_S = 5.0
"""A failure is reported after this time. Docker moves an interface into a container only after the attach, and the
interface of a stopped container disappears before the detach."""


@dataclass(frozen=True, slots=True)
class OverlayInterface:
    """An interface on the overlay: the bridge, or the interface of a container."""

    container_id: str
    """The container id; empty for the bridge."""
    name: str
    mac: str
    addresses: tuple[IPInterface, ...]
    netns: Path = OWN


def overlay_interfaces_of(attachments: Iterable[ContainerAttachment]) -> list[OverlayInterface]:
    """Return the interfaces of the containers whose network namespace is known."""
    return [
        OverlayInterface(
            attachment.container, attachment.interface, attachment.mac, attachment.addresses, attachment.netns
        )
        for attachment in attachments
        if attachment.netns is not None
    ]


def source_ips_by_range(
    addresses: Iterable[IPInterface], default_subnets: Collection[IPNetwork], ranges: Iterable[IPNetwork]
) -> dict[IPNetwork, IPAddress]:
    """Map each IP range in `ranges` to the source IP for an interface's route to that range.

    The source IP is one of the interface's `addresses`: the lowest that has the range's IP version and whose subnet
    includes one of `default_subnets`. A range without such an address is omitted.
    """
    sources = {
        address.version: address.ip
        for address in sorted(addresses, key=int, reverse=True)
        if any(is_subnet_of(subnet, address.network) for subnet in default_subnets)
    }
    return {range_: sources[range_.version] for range_ in ranges if range_.version in sources}


class InterClusterRouteReconciler:
    """Reconciles the routes to other clusters."""

    def __init__(
        self, interfaces: Callable[[], Iterable[OverlayInterface]], default_subnets: Sequence[IPNetwork]
    ) -> None:
        self._list_interfaces = interfaces
        self._default_subnets = default_subnets
        self._joined_cluster_ranges: frozenset[IPNetwork] = frozenset()
        self._installed_routes: dict[OverlayInterface, frozenset[IPNetwork]] = {}
        self._sync_failing_since: dict[OverlayInterface, float] = {}
        self._lock = trio.Lock()
        self.reconciler = Reconciler(
            "cluster-routes",
            self._reconcile,
            debounce_s=DEBOUNCE_S,
            resync_s=RESYNC_S,
            on_resync=self._resync,
            impact="cannot update the routes to other clusters",
        )

    @property
    def are_all_interfaces_synced(self) -> bool:
        """Return whether the last reconcile has updated the routes of every interface."""
        return not self._sync_failing_since

    def set_ranges(self, ranges: Iterable[IPNetwork]) -> None:
        """Set the IP ranges of the joined clusters, and update the routes if the ranges have changed."""
        before = self._joined_cluster_ranges
        self._joined_cluster_ranges = frozenset(ranges)
        if before != self._joined_cluster_ranges:
            self.reconciler.trigger()

    async def add_container_routes(self, attachment: ContainerAttachment) -> None:
        """Add the routes to other clusters in a new container. After a failure, the reconciler retries and reports."""
        for interface in overlay_interfaces_of([attachment]) if self._joined_cluster_ranges else ():
            self._installed_routes.pop(interface, None)
            with suppress(WeaveError):
                await self._sync_interface_routes(interface)
        self.reconciler.trigger()

    def _resync(self) -> None:
        if self._joined_cluster_ranges:
            self._installed_routes.clear()

    async def _reconcile(self) -> None:
        interfaces = list(self._list_interfaces())
        now = trio.current_time()
        self._installed_routes = {
            interface: self._installed_routes[interface]
            for interface in interfaces
            if interface in self._installed_routes
        }
        errors: dict[OverlayInterface, WeaveError] = {}
        for interface in interfaces:
            try:
                if self._installed_routes.get(interface) != self._joined_cluster_ranges:
                    await self._sync_interface_routes(interface)
            except WeaveError as exc:
                errors[interface] = exc
        self._sync_failing_since = {interface: self._sync_failing_since.get(interface, now) for interface in errors}
        for interface, since in self._sync_failing_since.items():
            if now >= since + GRACE_S:
                raise EnvironmentFailure(f"{short_id(interface.container_id) or 'this host'}: {errors[interface]}")
        if errors:
            self.reconciler.trigger_at(now + RETRY_S)

    async def _sync_interface_routes(self, interface: OverlayInterface) -> None:
        async with self._lock:
            ranges = self._joined_cluster_ranges
            desired = source_ips_by_range(interface.addresses, self._default_subnets, ranges)
            with namespace(interface.netns) as descriptor:
                await run_in_netns_async(descriptor, lambda _: _write_routes(interface, desired))
            self._installed_routes[interface] = ranges


def _write_routes(interface: OverlayInterface, desired: dict[IPNetwork, IPAddress]) -> None:
    """Replace the cluster routes of an interface. The calling thread must be in the interface's namespace."""
    with Netlink() as netlink:
        index = _find_ifindex(netlink, interface)
        present = {
            route.destination: body
            for version in ((4, 6) if sysctl.kernel_supports_ipv6() else (4,))
            for body in netlink.dump(messages.dump_routes(version), "list routes")
            if route_metric(body) == METRIC
            and (route := read_route(body)) is not None
            and (route.ifindex, route.table, route.gateway) == (index, RT_TABLE_MAIN, None)
        }
        batch = [
            *(
                modified_route_message(RTM_DELROUTE, body, {})
                for range_, body in present.items()
                if range_ not in desired
            ),
            *(
                _build_add_route_message(index, range_, source)
                for range_, source in desired.items()
                if range_ not in present
            ),
        ]
        for error in netlink.run_collecting_errors(batch):
            if error.code not in (errno.EEXIST, errno.ESRCH):  # EEXIST: the route is on another interface
                raise NetlinkFailure(f"change a route of {interface.name}", error.code, error.reason)


def _find_ifindex(netlink: Netlink, interface: OverlayInterface) -> int:
    """Return the ifindex of an interface, found by its MAC because a container may have renamed the interface.

    The MAC also detects a namespace path whose PID now belongs to another process.
    """
    links = [
        link
        for link in inspection.list_links(netlink)
        if link.mac == interface.mac and (interface.container_id or link.name == interface.name)
    ]
    if not links:
        raise EnvironmentFailure(f"no interface of the container has the MAC {interface.mac}; attach it again")
    return links[0].index


def _build_add_route_message(index: int, range_: IPNetwork, source: IPAddress) -> Message:
    message = messages.add_route(index, range_, None, {"priority": METRIC})
    return message._replace(body=message.body + attribute(RTA_PREFSRC, source.packed))
