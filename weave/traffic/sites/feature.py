"""Register sites with the router. The site controller starts once the network has a setting of `weave sites`."""

from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from weave.api.diagnosis.check import finding_to_json
from weave.api.diagnosis.findings import Finding, Host
from weave.api.traffic.sites import NO_SITES, ProxyType, SitesReport
from weave.controllers.component import CheckInputs, Component, Stage
from weave.controllers.lazy import OnDemandFeature
from weave.controllers.router_core import RouterCore
from weave.errors import EnvironmentFailure
from weave.traffic.services.controller import ServiceController
from weave.traffic.sites import routes
from weave.traffic.sites.controller import SiteController
from weave.traffic.sites.former_backends import FormerBackendController
from weave.traffic.sites.publisher import ContainerPublisher
from weave.traffic.sites.replica import SiteReplica
from weave.traffic.sites.status.unused_labels import LabelFinding, unused_label_findings
from weave.traffic.sites.traefik.labels import OLDEST_SCHEMA, load_schema
from weave.traffic.vip.feature import VipFeature

RUNTIME_TIMEOUT_S = 2.0
"""A slow runtime must not block `weave sites`. `weave check` reports a runtime that does not respond."""


def build(core: RouterCore, services: ServiceController, vips: VipFeature) -> Component:
    """Build the replica, and the loader of the site controller."""
    load_schema()  # an upgrade may replace the files while this router runs
    load_schema(OLDEST_SCHEMA)
    replica = SiteReplica(core.mesh, core.local_peer, core.state_store)
    former_backends = FormerBackendController(replica, core.presence, core.networks.previous_addresses)
    build_controller = partial(_build_controller, core, replica, services, vips)
    sites = OnDemandFeature("sites", build_controller, core.component_registry)

    def load() -> None:
        sites.load()

    async def read_unused_labels() -> list[LabelFinding]:
        return await _read_unused_labels(core, sites.loaded)

    async def inspect_containers() -> list[Finding]:
        return [finding for _, finding in await read_unused_labels()]

    async def report() -> SitesReport:
        unused = await read_unused_labels()
        if replica.settings.all_keys():
            return (await sites.start()).report(unused)
        return {**NO_SITES, "Findings": [{"Sites": names, "Finding": finding_to_json(row)} for names, row in unused]}

    replica.on_settings_changed.subscribe(load)
    return Component(
        name="sites",
        stage=Stage.AFTER_LINKS,
        parts=(replica.component, former_backends.component, sites.component),
        api_operations=routes.api_operations(sites.start, report),
        check=CheckInputs(inspect_containers=inspect_containers),
    )


async def _read_unused_labels(core: RouterCore, controller: SiteController | None) -> list[LabelFinding]:
    """Read the labels of this host's containers. The controller exists once the network has a setting."""
    with trio.move_on_after(RUNTIME_TIMEOUT_S), suppress(EnvironmentFailure):
        running = await core.runtime_inventory.list_details()
        attached = {attachment.container for attachment in core.containers.attachments()}
        proxy_types = () if controller is None else controller.settings().proxies.values()
        unused = unused_label_findings(running, attached, proxy_types)
        return [(names, replace(finding, host=Host.named(core.settings.nickname))) for names, finding in unused]
    return []


def _build_controller(
    core: RouterCore, replica: SiteReplica, services: ServiceController, vips: VipFeature
) -> SiteController:
    def list_drained() -> set[str]:
        if vips.drain.is_drained:
            return {attachment.container for attachment in core.containers.attachments()}
        backends = [backend for service in services.status.reports() for backend in service["Backends"]]
        return {backend["ContainerID"] for backend in backends if backend["State"] == "draining"}

    build_publisher = partial(
        ContainerPublisher,
        replica,
        local_peer=core.local_peer,
        runtime_inventory=core.runtime_inventory,
        attachments=core.containers.attachments,
        local_endpoints=core.endpoint_publisher.local_endpoints,
        find_secondary_ips=core.networks.previous_addresses.find_secondary_ips,
        list_drained=list_drained,
        wait_until_synced=services.tables.wait_until_ready,  # the tables wait for the initial sync
    )
    controller = SiteController(
        core.settings,
        replica,
        build_publisher,
        services.status.reports,
        list_external_ips=lambda: {name: service.external_ips for name, service in services.definitions().items()},
        mesh=core.mesh,
        presence=core.presence,
        networks=core.networks.registry,
        datapath=core.datapath,
        name_registrar=core.name_registrar,
        attachments=core.containers.attachments,
        unreachable_hosts=core.hosts.list_unreachable_nicknames,
        expects_peers=core.expects_peers,
    )
    core.runtime_inventory.on_changed.subscribe(controller.runtime_containers_changed)
    core.runtime_inventory.reverse_proxy_sources.subscribe(lambda: controller.view().local_proxies(*ProxyType))
    services.on_changed.subscribe(controller.services_changed)
    vips.drain.on_drain_changed.subscribe(lambda _is_drained: controller.services_changed())
    return controller
