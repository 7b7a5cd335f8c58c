"""Run the forwarders of the services that name this host in `--via`.

A *forwarder* is a network namespace that is attached like a container, and NATs a service's ports to one address on the
host's LAN. It is an ordinary backend, so health checks, failover, policy, flows and exports need no code of their own.

A restarted router changes nothing until it has synced.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial

import trio

from weave.api.traffic.sites import NETWORK_LABEL, SITE_LABEL
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.networks.firewall.lan_guard import LanGuard
from weave.controllers.networks.firewall.vip_gateways import GatewayUser, VipGatewayController
from weave.controllers.presence.controller import PresenceController
from weave.controllers.synced import InitialGossipSync
from weave.errors import EnvironmentFailure, WeaveError
from weave.hooks import Hook
from weave.model.containers.runtime_containers import ContainerDetails, Health
from weave.net.host import sysctl
from weave.system.reconciler import Reconciler
from weave.traffic.services.status import ServiceStatusReader
from weave.traffic.via.forwarders import ForwarderManager, find_source
from weave.traffic.via.resolver import TargetResolver
from weave.traffic.via.ruleset import host_snat_rules
from weave.traffic.via.state import Forwarder, Plan, Resolution

DEBOUNCE_S = 0.02
_HEALTH_BY_STATE = {"up": Health.HEALTHY, "draining": Health.HEALTHY, "down": Health.UNHEALTHY}


class ViaController:
    """Owns this host's forwarders."""

    def __init__(
        self,
        settings: Settings,
        *,
        plan: Callable[[Mapping[str, Resolution]], Plan],
        forwarders: ForwarderManager,
        services: ServiceStatusReader,
        synced: InitialGossipSync,
        presence: PresenceController,
        address_manager: AddressManager,
        vip_gateways: VipGatewayController,
        lan_guard: LanGuard,
    ) -> None:
        """`plan` returns the forwarders that this host needs, given the addresses of the targets' DNS names."""
        self.on_sites_changed = Hook[[]]()
        self._bridge = settings.bridge
        self._plan_forwarders = plan
        self._forwarders = forwarders
        self._services = services
        self._synced = synced
        self._presence = presence
        self._address_manager = address_manager
        self._vip_gateways = vip_gateways
        self._lan_guard = lan_guard
        self.reconciler = Reconciler(
            "via", self._reconcile, impact="this host does not forward a service of --via", debounce_s=DEBOUNCE_S
        )
        self._network_reconciler = Reconciler(
            "via-networks", self._join_networks, impact="a service of --via is missing in a network"
        )
        self._resolver = TargetResolver(settings.socket, self.reconciler.trigger)
        self._plan = Plan()
        self._started: dict[str, tuple[object, ...]] = {}
        """The inputs with which each forwarder was last started."""
        self._sites: Sequence[ContainerDetails] = ()

    @property
    def components(self) -> Sequence[Component]:
        """Return the task and the handlers that the router runs for this controller."""
        component = Component(
            name="forwarders",
            tasks=(self._run,),
            on_containers_changed=self.reconciler.trigger,
            warnings=lambda: self._plan.findings,
        )
        return (component,)

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await self._synced.wait()
        async with trio.open_nursery() as nursery:
            await nursery.start(self._resolver.reconciler.run)
            await nursery.start(self._network_reconciler.run)
            await self.reconciler.run()

    def _build_plan(self) -> Plan:
        return self._plan_forwarders(self._resolver.resolutions)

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
            self._vip_gateways.request(GatewayUser.VIA, {})
            return
        await self._start_forwarding([*plan.forwarders.values()])
        await _run_for_each(plan.forwarders.values(), self._start_forwarder)

    async def _start_forwarding(self, forwarders: Sequence[Forwarder]) -> None:
        subnets_by_target = {forwarder.target: [forwarder.common_subnet] for forwarder in forwarders}
        self._vip_gateways.request(GatewayUser.VIA, subnets_by_target)
        await self._vip_gateways.prepare(subnets_by_target)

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
        return forwarder, source, self._address_manager.bridge_ip

    async def _join_networks(self) -> None:
        """Update the networks of the forwarders. The wait for an address must not delay the removal of a forwarder."""
        knows_all_networks = not self._presence.current.is_starting
        await _run_for_each(
            [forwarder for container, forwarder in self._plan.forwarders.items() if container in self._started],
            partial(self._forwarders.join_networks, may_leave=knows_all_networks),
        )

    async def _apply_snat_rules(self) -> None:
        attachments = self._forwarders.attachments()
        rules = {
            (source, forwarder.target): host_snat_rules(forwarder, source, self._bridge)
            for container, forwarder in sorted(self._plan.forwarders.items())
            if container in attachments and (source := find_source(forwarder, attachments[container]))
        }
        await self._lan_guard.set_snat_rules(rules)

    # --- sites ---------------------------------------------------------------------------------------------------

    def _notify_if_sites_changed(self, plan: Plan) -> None:
        if (sites := self._describe_sites(plan)) != self._sites:
            self._sites = sites
            self.on_sites_changed()

    async def describe_containers(self) -> Sequence[ContainerDetails]:
        """Return the forwarders that serve a site, for the runtime inventory."""
        return self._describe_sites(self._build_plan())

    def _describe_sites(self, plan: Plan) -> list[ContainerDetails]:
        """Describe the forwarders of services with `--site` as containers with the label `weave.site`."""
        return [self._describe_site(forwarder) for forwarder in plan.forwarders.values() if forwarder.spec.site]

    def _describe_site(self, forwarder: Forwarder) -> ContainerDetails:
        spec = forwarder.spec
        port = next(port.target_port for port in spec.ports if port.protocol == "tcp")
        backends = [backend for service in self._services.reports(spec.name) for backend in service["Backends"]]
        state = next((row["State"] for row in backends if row["ContainerID"] == forwarder.container), "starting")
        return ContainerDetails(
            container_id=forwarder.container,
            name=forwarder.hostname,
            labels={**forwarder.labels, SITE_LABEL: f"{spec.site} {port}", NETWORK_LABEL: spec.site_network},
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
