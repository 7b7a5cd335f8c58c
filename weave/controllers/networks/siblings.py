"""Connect the subnets of a network that has several, as after an outage in which two hosts chose different ones.

Each interface in such a subnet gets on-link routes to the sibling subnets, and the host neither drops nor masquerades
the packets between them. Isolation, services and sites read the siblings from the `NetworkMap`.

A restarted router knows only its own subnets. Until it has synced with a peer, it keeps the siblings that the previous
router process has left in the kernel.
"""

from collections.abc import Callable, Iterable, Sequence

import trio

from weave.api.control import ContainerAttachment
from weave.api.report import FeatureRows
from weave.controllers.component import Component
from weave.controllers.containers.on_link_routes import OnLinkRoutes
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.synced import InitialGossipSync
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.model.networks import Siblings
from weave.net.containers.namespace_state import NamespaceScope
from weave.net.datapath import Datapath

METRIC = 6786


class SiblingSubnetController:
    """Applies the sibling subnets of the registry to the routes and to the host's firewall."""

    def __init__(
        self,
        registry: NetworkRegistry,
        datapath: Datapath,
        interfaces: Callable[[], Iterable[ContainerAttachment]],
        synced: InitialGossipSync,
    ) -> None:
        """`interfaces` returns the attachments and the bridge."""
        self._registry = registry
        self._datapath = datapath
        self._list_all_interfaces = interfaces
        self._initial_sync = synced
        self._siblings: Siblings = {}
        self._routed_subnets: set[IPNetwork] = set()
        """The subnets whose interfaces may have routes. The router enters no other container."""
        self._routes = OnLinkRoutes(
            "sibling-routes",
            NamespaceScope(main_table_metric=METRIC, replaces_runtime_routes=True),
            self._list_routed_interfaces,
            self._find_route_sources,
            impact="containers may not reach the other subnets of their network",
        )

    @property
    def component(self) -> Component:
        """Return the recovery, which must follow that of the registry, and the tasks."""
        return Component(
            name="sibling subnets",
            restore_state=self._restore,
            tasks=(self._routes.reconciler.run, self._release_restored_siblings),
            report_rows=self._report_rows,
            prepare_container=self._routes.add_container_routes,
            on_containers_changed=self.schedule_reconcile,
        )

    def schedule_reconcile(self) -> None:
        """Reconcile the routes, because the addresses of a container or of the bridge have changed."""
        if self._routed_subnets:
            self._routes.reconciler.trigger()

    async def _restore(self) -> None:
        self._siblings = self._datapath.sibling_subnets
        self._routed_subnets.update(self._siblings)
        self._registry.on_changed.subscribe(self._apply_siblings)
        self._registry.set_restored_siblings(self._siblings)

    async def _release_restored_siblings(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        if self._routed_subnets:
            await self._initial_sync.wait_for_peer_state()
            self._registry.set_restored_siblings({})

    def _apply_siblings(self) -> None:
        siblings = self._registry.network_map.siblings
        if siblings != self._siblings:
            self._siblings = siblings
            self._routed_subnets.update(siblings)
            self._datapath.set_sibling_subnets(siblings)
            self._routes.update_all_interfaces()

    def _list_routed_interfaces(self) -> list[ContainerAttachment]:
        """Always include the bridge, whose IPv6 routes outlast their source address."""
        return [
            interface
            for interface in (self._list_all_interfaces() if self._routed_subnets else ())
            if not interface.container or any(own.network in self._routed_subnets for own in interface.addresses)
        ]

    def _find_route_sources(self, addresses: Sequence[IPInterface]) -> dict[IPNetwork, IPAddress | None]:
        return self._registry.network_map.sibling_routes(addresses)

    def _report_rows(self) -> FeatureRows:
        rows = {str(subnet): [*map(str, others)] for subnet, others in self._siblings.items()}
        return {"SiblingSubnets": rows} if rows else {}
