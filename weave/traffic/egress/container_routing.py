"""Route the outbound traffic of local egress clients through weave, and detect the clients that bypass weave."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf

import trio

from weave.api.control import ContainerAttachment
from weave.model.addresses import IPAddress
from weave.system.daemon.resources import OutOfResources
from weave.system.reconciler import Reconciler
from weave.traffic.egress.clients import EgressClientTracker
from weave.traffic.egress.reroute import EXTERNAL_ADDRESS, ContainerRerouter
from weave.traffic.egress.ruleset import EgressTableContents
from weave.traffic.egress.table_controller import EgressTableController
from weave.traffic.vip.kernel.container_route import ROUTE_CHECK_INTERVAL_S, routes_through_weave

START_POLL_INTERVAL_S = 0.05
"""The poll interval for that route. Docker starts the container's process about 50 ms after it has added the route."""
BYPASS_RECHECK_S = 3.0
"""How soon a container that bypasses weave is checked again. Docker adds the default route after the attachment."""


class EgressBypassDetector:
    """Detects and caches which containers with an egress IP have a default route that bypasses weave.

    The outbound packets of such a container never pass the egress tables, and are masqueraded to the host's IP.
    """

    def __init__(self) -> None:
        self._bypass_check_cache: dict[str, tuple[bool, float]] = {}
        """Whether the container bypasses weave, and when the result expires."""

    @property
    def containers_bypassing_egress(self) -> frozenset[str]:
        """Return the containers whose default route does not use the weave interface."""
        return frozenset(container for container, (bypasses, _) in self._bypass_check_cache.items() if bypasses)

    async def detect_bypass(
        self, egress_ips: Mapping[str, IPAddress], attachments: Iterable[ContainerAttachment]
    ) -> None:
        """Check whether each container in `egress_ips` routes through weave, unless a cached result is valid."""
        now = trio.current_time()
        due = dict[str, list[ContainerAttachment]]()
        self._bypass_check_cache = {
            container: result for container, result in self._bypass_check_cache.items() if container in egress_ips
        }
        for attachment in attachments:
            if (
                attachment.container in egress_ips
                and attachment.netns
                and now >= self._bypass_check_cache.get(attachment.container, (0, -inf))[1]
            ):
                due.setdefault(attachment.container, []).append(attachment)
        for container, interfaces in due.items():
            try:
                results = [await routes_through_weave(interface, egress_ips[container]) for interface in interfaces]
            except OutOfResources:
                continue  # the previous result stays, and the lookup is still due
            self._bypass_check_cache[container] = (False, now + ROUTE_CHECK_INTERVAL_S) if any(results) else (True, now)


class ContainerRoutingController:
    """Reconciles the routes in the local clients after each load of the tables."""

    def __init__(
        self,
        tables: EgressTableController,
        clients: EgressClientTracker,
        rerouter: ContainerRerouter,
        attachments: Callable[[], Sequence[ContainerAttachment]],
    ) -> None:
        self.rerouter = rerouter
        self.bypass_detector = EgressBypassDetector()
        self.reconciler = Reconciler(
            "egress-routes", self._reconcile_routes, impact="containers may bypass their egress IP"
        )
        self._tables = tables
        self._clients = clients
        self._attachments = attachments
        self._may_have_pre_restart_reroutes = False
        tables.on_pre_restart_tables_found.subscribe(self._expect_pre_restart_reroutes)
        tables.managed.on_applied.subscribe(self.reconciler.trigger)

    def _expect_pre_restart_reroutes(self) -> None:
        self._may_have_pre_restart_reroutes = True

    async def _reconcile_routes(self) -> None:
        """Reroute the local clients whose default route uses another bridge, and detect those that bypass weave."""
        if self._tables.must_keep_pre_restart_tables:
            return
        state = self._tables.applied_contents or EgressTableContents()
        attachments = self._attachments()
        clients = [
            attachment
            for attachment in attachments
            if any(address.ip in state.gateway_mac_by_client for address in attachment.addresses)
        ]
        if self._may_have_pre_restart_reroutes:
            self._may_have_pre_restart_reroutes = False
            self.rerouter.adopt(attachments)
        try:
            await self.rerouter.sync(
                (client for client in clients if any(address.version == 4 for address in client.addresses)), state
            )
        finally:
            self._clients.release_started_containers(attachments, self.rerouter.has_default_route)
            if self._clients.has_starting_containers:
                self.reconciler.trigger_at(trio.current_time() + START_POLL_INTERVAL_S)
        rerouted = self.rerouter.rerouted_containers
        egress_ips = {
            client.container: egress_ip if egress_ip.version == address.version else EXTERNAL_ADDRESS
            for client in clients
            for address in client.addresses
            if (egress_ip := state.egress_ip_by_client.get(address.ip)) is not None
            and not (address.version == 4 and client.container in rerouted)
        }
        await self.bypass_detector.detect_bypass(egress_ips, clients)
        if self.bypass_detector.containers_bypassing_egress:
            self.reconciler.trigger_at(trio.current_time() + BYPASS_RECHECK_S)
