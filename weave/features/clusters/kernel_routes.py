"""Add an on-link route to the range of each joined cluster, in the containers and on the bridge.

A container keeps its address and prefix length, so a running container needs no restart. Only interfaces in the default
subnet get routes: other subnets are isolated from the default subnet, and so from other clusters too. The routes have a
metric of their own, by which a later router process recognises them.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from math import inf

import trio

from weave.api.control import ContainerAttachment
from weave.api.text.ids import short_id
from weave.controllers.containers.namespaces import ContainerNamespace, ManagedNamespaces
from weave.errors import EnvironmentFailure, WeaveError
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, is_subnet_of
from weave.net.containers.namespace_state import NamespaceRoute, NamespaceScope, NamespaceState
from weave.netlink.constants import RT_TABLE_MAIN
from weave.system.reconciler import Reconciler

METRIC = 6785
DEBOUNCE_S = 0.05
RESYNC_S = 60.0
"""The interval at which deleted routes are restored. A resync enters the namespace of every container."""
RETRY_S = 0.25
GRACE_S = 5.0
"""A failure is reported after this time. Docker moves an interface into a container only after the attach, and the
interface of a stopped container disappears before the detach."""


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
        self, interfaces: Callable[[], Iterable[ContainerAttachment]], default_subnets: Sequence[IPNetwork]
    ) -> None:
        """`interfaces` returns the attachments, and the bridge as an attachment with an empty container id."""
        self._list_interfaces = interfaces
        self._default_subnets = default_subnets
        self._joined_cluster_ranges: frozenset[IPNetwork] = frozenset()
        self._namespaces = ManagedNamespaces(NamespaceScope(main_table_metric=METRIC))
        self._sync_failing_since: dict[str, float] = {}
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
            self._namespaces.invalidate_cache()
            self.reconciler.trigger()

    async def add_container_routes(self, attachment: ContainerAttachment) -> None:
        """Add the routes to other clusters in a new container. After a failure, the reconciler retries and reports."""
        if self._joined_cluster_ranges and attachment.netns is not None:
            self._namespaces.adopt([attachment])
            with suppress(WeaveError):
                await self._namespaces.apply([attachment], self._desired_state)
        self.reconciler.trigger()

    def _resync(self) -> None:
        if self._joined_cluster_ranges:
            self._namespaces.invalidate_cache()

    async def _reconcile(self) -> None:
        now = trio.current_time()
        errors = await self._namespaces.sync(self._list_interfaces(), self._desired_state)
        self._sync_failing_since = {container: self._sync_failing_since.get(container, now) for container in errors}
        for container, since in self._sync_failing_since.items():
            if now >= since + GRACE_S:
                raise EnvironmentFailure(f"{short_id(container) or 'this host'}: {errors[container]}")
        if errors:
            self.reconciler.trigger_at(now + RETRY_S)

    async def _desired_state(self, netns: ContainerNamespace) -> NamespaceState:
        routes = []
        for attachment in netns.attachments:
            ifindex = netns.require_link(attachment, must_be_up=False).index
            sources = source_ips_by_range(attachment.addresses, self._default_subnets, self._joined_cluster_ranges)
            routes += [NamespaceRoute(RT_TABLE_MAIN, range_, ifindex, source=ip) for range_, ip in sources.items()]
        return NamespaceState(routes=routes, cache_s=inf)
