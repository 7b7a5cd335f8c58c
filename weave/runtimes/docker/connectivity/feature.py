"""Build the controllers for the options and the IPv6 of Docker networks."""

from weave.controllers.router_core import RouterCore
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.connectivity.controller import ConnectivityController
from weave.runtimes.docker.connectivity.ipv6 import Ipv6Controller
from weave.runtimes.docker.connectivity.records import ConnectivityRecords
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.published_ports.feature import PublishedPorts


def build_connectivity(
    core: RouterCore, ports: PublishedPorts, daemon: DockerDaemon, cache: ContainerCache
) -> ConnectivityController:
    """Build the controllers, and subscribe them to the router's hooks."""
    records = ConnectivityRecords(core.mirrored_store)
    ipv6 = Ipv6Controller(
        core.settings.socket,
        core.settings.bridge,
        records=records,
        attachments=core.containers.attachments,
        exposure=core.exposure,
        isolation=core.networks.isolation,
        load_dnat=ports.reload,
    )
    controller = ConnectivityController(
        core.settings.bridge,
        daemon=daemon,
        cache=cache,
        records=records,
        ipv6=ipv6,
        isolation=core.networks.isolation,
        inventory=core.runtime_inventory,
        attachments=core.containers.attachments,
        foreign_interfaces=lambda: core.foreign_interfaces.interfaces,
    )
    ports.target_sources.subscribe(ipv6.list_dnat_targets)
    core.foreign_interfaces.on_interfaces_changed.subscribe(controller.handle_interfaces_changed)
    core.hosts.on_protected_addresses.subscribe(controller.set_host_addresses)
    return controller
