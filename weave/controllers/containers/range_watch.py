"""Warn about host routes, such as VPN routes, that overlap the container range and bypass the bridge.

The host misroutes packets for the overlapping addresses, so it cannot reach those containers.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Sequence

import trio

from weave.addresses import IPAddress, IPNetwork, is_subnet_of
from weave.net import Datapath, Endpoint, ForeignRoute
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.router")

INTERVAL_S = 30.0
"""A route dump is slow on a host with many routes."""
RECHECK_S, MAX_LOAD = 1.0, 0.01
"""The interval while there is a warning, so that a repair shows at once; the share of the time that dumps may take."""


class RouteOverlapMonitor:
    """Polls the routing table and keeps one warning for each route that overlaps a container range."""

    def __init__(
        self,
        datapath: Datapath,
        ranges: Sequence[IPNetwork],
        allocated: Callable[[], Collection[IPAddress]],
        endpoints: Callable[[], Iterable[Endpoint]],
    ) -> None:
        """`allocated` returns the locally allocated IPs, and `endpoints` the local endpoints with the bridge's own."""
        self.warnings: list[str] = []
        self._datapath = datapath
        self._ranges = ranges
        self._allocated_addresses = allocated
        self._list_endpoints = endpoints
        self.reconciler = Reconciler(
            "route-overlaps",
            self._poll,
            resync_s=INTERVAL_S,
            impact="host routes are not checked for overlaps with --ipalloc-range",
        )

    async def _poll(self) -> None:
        started = trio.current_time()
        on_bridge = {address.ip for endpoint in self._list_endpoints() for address in endpoint.addresses}
        delegated = frozenset(self._allocated_addresses()) - on_bridge
        warnings = [
            format_route_overlap_warning(route, range_)
            for range_ in self._ranges
            for route in self._datapath.overlapping_routes(range_)
            if diverts_container_traffic(route, range_, delegated)
        ]
        for text in warnings:
            if text not in self.warnings:
                log.warning(text)
        self.warnings = warnings
        if warnings:
            self.reconciler.trigger_at(started + max(RECHECK_S, (trio.current_time() - started) / MAX_LOAD))


def is_route_inside_range(route: ForeignRoute, range_: IPNetwork) -> bool:
    """Return whether a host route's prefix lies within the container range, and so overrides the bridge's route."""
    return is_subnet_of(route.destination, range_)


def diverts_container_traffic(route: ForeignRoute, range_: IPNetwork, delegated: Collection[IPAddress]) -> bool:
    """Return whether a host route diverts container traffic away from the bridge.

    A route is harmless if its device has a `delegated` IP: one from this host's IPAM that no weave interface has. Such
    a device connects containers that use `weave-ipam` with another CNI plugin.
    """
    return is_route_inside_range(route, range_) and not any(address in delegated for address in route.addresses)


def format_route_overlap_warning(route: ForeignRoute, range_: IPNetwork) -> str:
    """Return the warning about a host route that overlaps the container range."""
    return (
        f"this host sends packets for {route.destination} to {route.device}, not to containers: the route overlaps "
        f"--ipalloc-range {range_}; remove the route, or choose another range"
    )
