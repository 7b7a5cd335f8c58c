"""Reconcile on-link routes to further subnets, in the containers and on the bridge.

A container keeps its address and prefix length, so a running container needs no restart. The routes of each feature
have a metric of their own, by which a later router process recognises them.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from math import inf

import trio

from weave.api.control import ContainerAttachment
from weave.api.text.ids import short_id
from weave.controllers.containers.namespaces import ContainerNamespace, ManagedNamespaces
from weave.errors import EnvironmentFailure, WeaveError
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.net.containers.namespace_state import NamespaceRoute, NamespaceScope, NamespaceState
from weave.netlink.constants import RT_TABLE_MAIN
from weave.system.reconciler import Reconciler

DEBOUNCE_S = 0.05
RESYNC_S = 60.0
"""The interval at which deleted routes are restored. A resync enters the namespace of every listed interface."""
RETRY_S = 0.25
GRACE_S = 5.0
"""A failure is reported after this time. Docker moves an interface into a container only after the attach, and the
interface of a stopped container disappears before the detach."""


class OnLinkRoutes:
    """Owns the on-link routes of one feature."""

    def __init__(
        self,
        name: str,
        scope: NamespaceScope,
        interfaces: Callable[[], Iterable[ContainerAttachment]],
        sources_by_destination: Callable[[Sequence[IPInterface]], Mapping[IPNetwork, IPAddress | None]],
        *,
        impact: str,
    ) -> None:
        """`interfaces` returns those that may need or have routes. The bridge has an empty container id.

        `sources_by_destination` returns the routes of an interface with the given addresses, each with its source IP.
        """
        self._list_interfaces = interfaces
        self._sources_by_destination = sources_by_destination
        self._namespaces = ManagedNamespaces(scope)
        self._sync_failing_since: dict[str, float] = {}
        self.reconciler = Reconciler(
            name, self._reconcile, debounce_s=DEBOUNCE_S, resync_s=RESYNC_S, on_resync=self._resync, impact=impact
        )

    @property
    def are_all_interfaces_synced(self) -> bool:
        """Return whether the last reconcile has updated the routes of every interface."""
        return not self._sync_failing_since

    def update_all_interfaces(self) -> None:
        """Reconcile every interface, because the destinations have changed."""
        self._namespaces.invalidate_cache()
        self.reconciler.trigger()

    async def add_container_routes(self, attachment: ContainerAttachment) -> None:
        """Add the routes of a new container. After a failure, the reconciler retries and reports."""
        if attachment.netns is not None and self._sources_by_destination(attachment.addresses):
            self._namespaces.adopt([attachment])
            with suppress(WeaveError):
                await self._namespaces.apply([attachment], self._desired_state)
        self.reconciler.trigger()

    def _resync(self) -> None:
        if any(state.routes for state in self._namespaces.applied_states.values()):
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
            sources = self._sources_by_destination(attachment.addresses)
            routes += [NamespaceRoute(RT_TABLE_MAIN, subnet, ifindex, source=ip) for subnet, ip in sources.items()]
        return NamespaceState(routes=routes, cache_s=inf)
