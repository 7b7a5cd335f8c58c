"""Register Docker with the router. Only a router with a Docker socket imports the integration."""

from functools import partial
from typing import TYPE_CHECKING

from weave.controllers.component import Feature, Stage
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.controllers.router_core import RouterCore
from weave.model.addresses import IPAddress
from weave.runtimes.published_ports.feature import PublishedPorts
from weave.runtimes.secondary.controller import SecondaryInterfaceController
from weave.traffic.services.controller import ServiceController

if TYPE_CHECKING:
    from weave.runtimes.docker.controller import DockerIntegration


def build(
    core: RouterCore,
    secondary_interfaces: SecondaryInterfaceController,
    services: ServiceController,
    ports: PublishedPorts,
) -> Feature[DockerIntegration | None]:
    """Build Docker's driver and the controllers that follow its events."""
    if core.settings.docker_socket is None:
        return Feature(name="Docker", controller=None)
    from weave.runtimes.docker.connectivity.feature import build_connectivity
    from weave.runtimes.docker.controller import build_docker_integration
    from weave.runtimes.docker.primary_ip.check import ContainerInspector
    from weave.runtimes.docker.primary_ip.controller import PrimaryIpController
    from weave.runtimes.docker.replacement.feature import build_replacements
    from weave.runtimes.docker.weave_net.feature import build_weave_net_component

    docker = build_docker_integration(
        core.settings.docker_socket,
        core.settings,
        local_peer=core.local_peer,
        store=core.state_store,
        is_state_outdated=core.state.origin.is_outdated,
        datapath=core.datapath,
        address_manager=core.address_manager,
        containers=core.containers,
        name_registrar=core.name_registrar,
        networks=core.networks,
        runtime_inventory=core.runtime_inventory,
        secondary_interfaces=secondary_interfaces,
        gateways=lambda: core.exposure.exposed_ips_with_masquerade,
        build_connectivity=partial(build_connectivity, core, ports),
    )
    primary_ips = PrimaryIpController(
        core.containers.attachments,
        core.foreign_interfaces,
        core.networks,
        masquerades_vpn_clients=not core.settings.no_source_guard,  # without the guard, users route their clients
    )
    inspector = ContainerInspector(
        docker.connectivity.list_containers,
        core.containers.attachments,
        primary_ips.find_nat,
        partial(_list_guarded_ips, core),
    )
    return Feature(
        name="Docker",
        stage=Stage.AFTER_LINKS,
        controller=docker,
        parts=(
            docker.connectivity.component,
            docker.component,
            primary_ips.component,
            inspector.component,
            build_weave_net_component(core, docker),
            build_replacements(core, docker, services),
        ),
    )


def _list_guarded_ips(core: RouterCore) -> set[IPAddress]:
    endpoints = () if core.settings.no_source_guard else core.retained_endpoints()
    return {
        address.ip for endpoint in endpoints if endpoint.container != EXPOSE_OWNER_ID for address in endpoint.addresses
    }
