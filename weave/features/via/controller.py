"""Run the forwarders of the services that name this host in `--via`.

A *forwarder* is a network namespace that is attached like a container, and NATs a service's ports to one address on the
host's LAN. It is an ordinary backend, so health checks, failover, policy, flows and exports need no code of their own.

A restarted router changes nothing until it has synced.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial

import trio

from weave.api.sites import SITE_LABEL
from weave.controllers.component import Component
from weave.controllers.networks.vip_gateways import GatewayUser
from weave.controllers.router_core import RouterCore
from weave.errors import EnvironmentFailure, WeaveError
from weave.features.services.controller import ServiceController
from weave.features.services.gossip import Service
from weave.features.via.forwarders import ForwarderManager, find_source
from weave.features.via.resolver import TargetResolver
from weave.features.via.ruleset import host_snat_rules
from weave.features.via.state import Forwarder, Plan, ViaHost, plan_forwarders
from weave.net.host import sysctl
from weave.runtime_containers import ContainerDetails, Health
from weave.system.reconciler import Reconciler

DEBOUNCE_S = 0.02
_HEALTH_BY_STATE = {"up": Health.HEALTHY, "draining": Health.HEALTHY, "down": Health.UNHEALTHY}


class ViaController:
    """Owns this host's forwarders."""

    def __init__(
        self, core: RouterCore, services: ServiceController, list_services: Callable[[], Sequence[Service]]
    ) -> None:
        """`list_services` returns the services that name this host."""
        self._core = core
        self._services = services
        self._list_services = list_services
        self._reconciler = Reconciler(
            "via", self._reconcile, impact="this host does not forward a service of --via", debounce_s=DEBOUNCE_S
        )
        self._network_reconciler = Reconciler(
            "via-networks", self._join_networks, impact="a service of --via is missing in a network"
        )
        self._resolver = TargetResolver(core.settings.socket, self._reconciler.trigger)
        domain = core.name_registrar.record_store.domain if core.name_registrar.is_enabled else ""
        self._forwarders = ForwarderManager(
            core.containers, core.settings.bridge, core.address_manager.default_subnet, domain
        )
        self._plan = Plan()
        self._started: dict[str, tuple[object, ...]] = {}
        """The inputs with which each forwarder was last started."""
        self._sites: Sequence[ContainerDetails] = ()
        services.on_changed.subscribe(self._reconciler.trigger)
        core.networks.registry.on_changed.subscribe(self._reconciler.trigger)
        core.exposure.on_bridge_addresses_published.subscribe(lambda _addresses: self._reconciler.trigger())
        core.presence.on_changed.subscribe(self._reconciler.trigger)
        core.hosts.directory.on_matches_changed.subscribe(self._reconciler.trigger)
        core.runtime_inventory.detail_sources.subscribe(self._describe_containers)

    @property
    def components(self) -> Sequence[Component]:
        """Return the task and the handlers that the router runs for this controller."""
        component = Component(
            name="forwarders",
            tasks=(self._run,),
            on_containers_changed=self._reconciler.trigger,
            warnings=lambda: self._plan.findings,
        )
        return (component,)

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await self._core.synced.wait()
        async with trio.open_nursery() as nursery:
            await nursery.start(self._resolver.reconciler.run)
            await nursery.start(self._network_reconciler.run)
            await self._reconciler.run()

    def _build_plan(self) -> Plan:
        core = self._core
        host = ViaHost(
            peer=core.local_peer,
            is_enabled=not core.settings.no_via,
            container_ranges=core.settings.container_ranges,
            common_subnets=core.address_manager.default_subnets,
            project_networks=core.networks.subnet_allocator.find_project_networks(),
            resolutions=self._resolver.resolutions,
            is_ambiguous=lambda hosts: all(core.hosts.directory.find(host).peer != core.local_peer for host in hosts),
        )
        return plan_forwarders(self._list_services(), host)

    async def _reconcile(self) -> None:
        plan = self._plan = self._build_plan()
        self._resolver.set_names(plan.dns_names)
        self._notify_if_sites_changed(plan)
        self._network_reconciler.trigger()
        await self._forwarders.remove_all_except(plan.forwarders)
        self._started = {
            container: inputs for container, inputs in self._started.items() if container in plan.forwarders
        }
        await self._apply_snat_rules()
        if not plan.forwarders:
            self._core.vip_gateways.request(GatewayUser.VIA, {})
            return
        await self._start_forwarding([*plan.forwarders.values()])
        await _run_for_each(plan.forwarders.values(), self._start_forwarder)

    async def _start_forwarding(self, forwarders: Sequence[Forwarder]) -> None:
        subnets_by_target = {forwarder.target: [forwarder.common_subnet] for forwarder in forwarders}
        self._core.vip_gateways.request(GatewayUser.VIA, subnets_by_target)
        await self._core.vip_gateways.prepare(subnets_by_target)

    async def _start_forwarder(self, forwarder: Forwarder) -> None:
        if self._started.get(forwarder.container) != self._start_inputs(forwarder):
            await self._forwarders.start(forwarder)
            await self._apply_snat_rules()
            self._started[forwarder.container] = self._start_inputs(forwarder)
            self._network_reconciler.trigger()
        if forwarder.target.version == 6 and not sysctl.is_forwarding(6):
            raise EnvironmentFailure("IPv6 forwarding is off; set net.ipv6.conf.all.forwarding=1")

    def _start_inputs(self, forwarder: Forwarder) -> tuple[object, ...]:
        attachment = self._forwarders.attachments().get(forwarder.container)
        source = None if attachment is None else find_source(forwarder, attachment)
        return forwarder, source, self._core.address_manager.bridge_ip

    async def _join_networks(self) -> None:
        """Update the networks of the forwarders. The wait for an address must not delay the removal of a forwarder."""
        knows_all_networks = not self._core.presence.current.is_starting
        await _run_for_each(
            [forwarder for container, forwarder in self._plan.forwarders.items() if container in self._started],
            partial(self._forwarders.join_networks, may_leave=knows_all_networks),
        )

    async def _apply_snat_rules(self) -> None:
        attachments = self._forwarders.attachments()
        rules = {
            (source, forwarder.target): host_snat_rules(forwarder, source, self._core.settings.bridge)
            for container, forwarder in sorted(self._plan.forwarders.items())
            if container in attachments and (source := find_source(forwarder, attachments[container]))
        }
        await self._core.lan_guard.set_snat_rules(rules)

    # --- sites ---------------------------------------------------------------------------------------------------

    def _notify_if_sites_changed(self, plan: Plan) -> None:
        if (sites := self._describe_sites(plan)) != self._sites:
            self._sites = sites
            self._core.runtime_inventory.on_changed()

    async def _describe_containers(self) -> Sequence[ContainerDetails]:
        return self._describe_sites(self._build_plan())

    def _describe_sites(self, plan: Plan) -> list[ContainerDetails]:
        """Describe the forwarders of services with `--site` as containers with the label `weave.site`."""
        return [self._describe_site(forwarder) for forwarder in plan.forwarders.values() if forwarder.spec.site]

    def _describe_site(self, forwarder: Forwarder) -> ContainerDetails:
        spec = forwarder.spec
        port = next(port.target_port for port in spec.ports if port.protocol == "tcp")
        backends = [backend for service in self._services.status.reports(spec.name) for backend in service["Backends"]]
        state = next((row["State"] for row in backends if row["ContainerID"] == forwarder.container), "starting")
        return ContainerDetails(
            container_id=forwarder.container,
            name=forwarder.hostname,
            labels={**forwarder.labels, SITE_LABEL: f"{spec.site} {port}"},
            has_own_compose_labels=True,
            health=_HEALTH_BY_STATE.get(state, Health.STARTING),
        )


async def _run_for_each(forwarders: Iterable[Forwarder], step: Callable[[Forwarder], Awaitable[None]]) -> None:
    """Run a step for all forwarders, and then raise the first failure."""
    failures = []
    for forwarder in forwarders:
        try:
            await step(forwarder)
        except WeaveError as exc:
            failures.append(f"service {forwarder.spec.name}, target {forwarder.target}: {exc}")
    if failures:
        raise EnvironmentFailure(failures[0])
