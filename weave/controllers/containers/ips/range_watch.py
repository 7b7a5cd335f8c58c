"""Warn about host routes, such as VPN routes, that overlap the container range and bypass the bridge.

The host misroutes packets for the overlapping addresses, so it cannot reach those containers.
"""

import logging
from collections.abc import Callable, Collection, Sequence

import trio

from weave.model.addresses import IPInterface, IPNetwork
from weave.net.datapath import Datapath
from weave.net.model import ForeignRoute
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.router")

INTERVAL_S = 30.0
"""A route dump is slow on a host with many routes."""
RECHECK_S, MAX_LOAD = 1.0, 0.01
"""The interval while there is a warning, so that a repair shows at once; the share of the time that dumps may take."""


class RouteOverlapMonitor:
    """Polls the routing table and keeps one warning for each route that overlaps a container range."""

    def __init__(
        self, datapath: Datapath, ranges: Sequence[IPNetwork], allocated: Callable[[], Collection[IPInterface]]
    ) -> None:
        """Watch for routes that overlap the container ranges; `allocated` returns the locally allocated addresses."""
        self.warnings: list[str] = []
        self._datapath = datapath
        self._ranges = ranges
        self._allocated_addresses = allocated
        self.reconciler = Reconciler(
            "route-overlaps",
            self._poll,
            resync_s=INTERVAL_S,
            impact="host routes are not checked for overlaps with --ipalloc-range",
        )

    async def _poll(self) -> None:
        started, allocated = trio.current_time(), frozenset(self._allocated_addresses())
        warnings = [
            format_route_overlap_warning(route, range_)
            for range_ in self._ranges
            for route in self._datapath.overlapping_routes(range_)
            if diverts_container_traffic(route, range_, allocated)
        ]
        for text in warnings:
            if text not in self.warnings:
                log.warning(text)
        self.warnings = warnings
        if warnings:
            self.reconciler.trigger_at(started + max(RECHECK_S, (trio.current_time() - started) / MAX_LOAD))


def diverts_container_traffic(route: ForeignRoute, range_: IPNetwork, allocated: Collection[IPInterface]) -> bool:
    """Return whether a host route diverts container traffic away from the bridge.

    A route is harmless if its device has an IP from this host's IPAM, and the route is that IP's subnet. Such a device
    connects containers that use `weave-ipam` with another CNI plugin. Flannel's leftover bridge has a longer prefix.
    """
    is_own = any(held.ip in route.addresses and held.network == route.destination for held in allocated)
    return route.is_inside(range_) and not is_own


def format_route_overlap_warning(route: ForeignRoute, range_: IPNetwork) -> str:
    """Return the warning about a host route that overlaps the container range."""
    return (
        f"this host sends packets for {route.destination} to {route.device}, not to containers: the route overlaps "
        f"--ipalloc-range {range_}; remove the route, or choose another range"
    )
