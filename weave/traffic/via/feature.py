"""Register the role of a `--via` host with the router. The controller starts at its first use."""

from collections.abc import Callable, Iterable, Mapping
from functools import partial

import trio

from weave.api.traffic.via import FORWARDER_PREFIX
from weave.controllers.component import Component, Stage
from weave.controllers.lazy import OnDemandFeature
from weave.controllers.networks.firewall.vip_gateways import GatewayUser
from weave.controllers.router_core import RouterCore
from weave.nft.hooks import VIA
from weave.nft.presence import may_have_any_table
from weave.traffic.services.controller import ServiceController
from weave.traffic.services.definitions.named_hosts import HAS_VIA
from weave.traffic.services.gossip import Service
from weave.traffic.via.controller import ViaController
from weave.traffic.via.forwarders import ForwarderManager
from weave.traffic.via.state import Plan, Resolution, ViaHost, plan_forwarders


def build(core: RouterCore, services: ServiceController) -> Component:
    """Build the loader of the controller."""

    def list_services(names: Iterable[str] | None = None) -> list[Service]:
        return [
            service
            for service in services.definitions(names).values()
            if any(core.local_peer in core.hosts.directory.find(host).candidates for host in service.spec.via_hosts)
        ]

    async def has_previous_state() -> bool:
        containers = (attachment.container for attachment in core.containers.attachments())
        return any(container.startswith(FORWARDER_PREFIX) for container in containers) or may_have_any_table([VIA])

    build_controller = partial(_build_controller, core, services, list_services)
    via = OnDemandFeature("via", build_controller, core.component_registry, has_previous_state=has_previous_state)

    def load_if_needed(names: Iterable[str] | None = None) -> None:
        if via.loaded is not None or not core.synced.is_finished():
            return
        if list_services(names):
            via.load()

    core.hosts.directory.on_matches_changed.subscribe(load_if_needed)

    async def load_after_sync(task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await core.synced.wait()
        load_if_needed()
        if via.loaded is None and not list_services():
            core.vip_gateways.request(GatewayUser.VIA, {})

    services.state.on_definitions_changed.subscribe(load_if_needed)
    return Component(
        name="via hosts",
        stage=Stage.AFTER_LINKS,
        parts=(via.component,),
        tasks=(load_after_sync,),
        capabilities={HAS_VIA: not core.settings.no_via},
    )


def _build_controller(
    core: RouterCore, services: ServiceController, list_services: Callable[[], Iterable[Service]]
) -> ViaController:
    def plan(resolutions: Mapping[str, Resolution]) -> Plan:
        host = ViaHost(
            peer=core.local_peer,
            is_enabled=not core.settings.no_via,
            container_ranges=core.settings.container_ranges,
            common_subnets=core.address_manager.default_subnets,
            project_networks=core.networks.subnet_allocator.find_project_networks(),
            resolutions=resolutions,
            is_ambiguous=lambda hosts: all(core.hosts.directory.find(host).peer != core.local_peer for host in hosts),
        )
        return plan_forwarders(list_services(), host)

    domain = core.name_registrar.record_store.domain if core.name_registrar.is_enabled else ""
    forwarders = ForwarderManager(core.containers, core.settings.bridge, core.address_manager.default_subnet, domain)
    via = ViaController(
        core.settings,
        plan=plan,
        forwarders=forwarders,
        services=services.status,
        synced=core.synced,
        presence=core.presence,
        address_manager=core.address_manager,
        vip_gateways=core.vip_gateways,
        lan_guard=core.lan_guard,
    )
    services.on_changed.subscribe(via.reconciler.trigger)
    core.networks.registry.on_changed.subscribe(via.reconciler.trigger)
    core.exposure.on_bridge_addresses_published.subscribe(lambda _addresses: via.reconciler.trigger())
    core.presence.on_changed.subscribe(via.reconciler.trigger)
    core.hosts.directory.on_matches_changed.subscribe(via.reconciler.trigger)
    core.runtime_inventory.detail_sources.subscribe(via.describe_containers)
    via.on_sites_changed.subscribe(core.runtime_inventory.on_changed)
    return via
