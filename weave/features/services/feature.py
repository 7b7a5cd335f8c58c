"""Register services with the router."""

from weave.controllers.component import Feature
from weave.controllers.router_core import RouterCore
from weave.features.external_ips.dnat import DnatController
from weave.features.hosts.controller import HostAddressController
from weave.features.services import routes
from weave.features.services.controller import ServiceController
from weave.features.services.local_backends import LocalBackendTracker
from weave.features.services.publish.controller import PortPublisher
from weave.features.services.state import ServiceState
from weave.features.vip.feature import VipFeature


def build(
    core: RouterCore, vips: VipFeature, dnat: DnatController, hosts: HostAddressController
) -> Feature[ServiceController]:
    """Build the service controller, which requests its external IPs from `vips`."""
    state, local_backends = ServiceState(), LocalBackendTracker()
    publisher = PortPublisher(
        core.settings,
        state=state,
        local_backends=local_backends,
        mesh=core.mesh,
        presence=core.presence,
        dnat=dnat,
        gateways=core.vip_gateways,
        attachments=core.containers.attachments,
        bridge_addresses=core.datapath.bridge_addresses,
        host_addresses=lambda: hosts.local_addresses,
        peers_with_nickname=hosts.peers_with_nickname,
    )
    core.exposure.on_bridge_addresses_published.subscribe(lambda _addresses: publisher.bridge_addresses_changed())
    services = ServiceController(
        core.settings,
        mesh=core.mesh,
        me=core.local_peer,
        state=state,
        local_backends=local_backends,
        publisher=publisher,
        store=core.state_store,
        synced=core.synced,
        datapath=core.datapath,
        ipam=core.ipam,
        address_manager=core.address_manager,
        reserve=core.address_claims.set_service_ips,
        name_registrar=core.name_registrar,
        exposure=core.exposure,
        containers=core.containers,
        vips=vips.controller,
        handover=vips.controller.handover,
        host_drain=vips.drain,
        dnat=dnat,
        presence=core.presence,
        endpoints=core.retained_endpoints,
        gateways=core.vip_gateways,
        networks=core.networks.registry,
        find_secondary_ips=core.networks.previous_addresses.find_secondary_ips,
        joined_addresses=core.joined_cluster_container_ips,
    )

    services.on_definitions_changed.subscribe(
        lambda _names: core.selector_keys.set_feature_keys("services", state.traefik_selector_keys())
    )

    async def wait_until_published() -> None:
        await services.wait_until_ready()
        await vips.controller.wait_until_claims_published()  # the claims for the external IPs of these services

    return Feature(
        name="services",
        controller=services,
        parts=(publisher.component, services.component),
        api_operations=routes.api_operations(services),
        report_rows=lambda: {"Services": services.reports()},
        wait_until_published=wait_until_published,
    )
