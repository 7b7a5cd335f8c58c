"""Add an on-link route to the range of each joined cluster, in the containers and on the bridge.

Only interfaces in the default subnet get routes: other subnets are isolated from the default subnet, and so from other
clusters too.
"""

from collections.abc import Callable, Collection, Iterable, Sequence

from weave.api.control import ContainerAttachment
from weave.controllers.containers.on_link_routes import OnLinkRoutes
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, is_subnet_of
from weave.net.containers.namespace_state import NamespaceScope

METRIC = 6785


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


class InterClusterRouteReconciler(OnLinkRoutes):
    """Reconciles the routes to other clusters."""

    def __init__(
        self, interfaces: Callable[[], Iterable[ContainerAttachment]], default_subnets: Sequence[IPNetwork]
    ) -> None:
        """`interfaces` returns the attachments, and the bridge as an attachment with an empty container id."""
        self._joined_cluster_ranges: frozenset[IPNetwork] = frozenset()
        super().__init__(
            "cluster-routes",
            NamespaceScope(main_table_metric=METRIC),
            interfaces,
            lambda addresses: source_ips_by_range(addresses, default_subnets, self._joined_cluster_ranges),
            impact="cannot update the routes to other clusters",
        )

    def set_ranges(self, ranges: Iterable[IPNetwork]) -> None:
        """Set the IP ranges of the joined clusters, and update the routes if the ranges have changed."""
        before = self._joined_cluster_ranges
        self._joined_cluster_ranges = frozenset(ranges)
        if before != self._joined_cluster_ranges:
            self.update_all_interfaces()
