"""Register Podman with the router. Its modules are loaded at the first use."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from weave.cni.request import RawCniRequest
from weave.controllers.component import Feature
from weave.controllers.lazy import LazyFeature, late_import
from weave.controllers.networks.registry import PODMAN_PREFIX
from weave.controllers.router_core import RouterCore
from weave.model.containers.labels import Labels
from weave.model.containers.runtime_containers import ContainerDetails, RuntimeContainer
from weave.runtimes.podman.identity import is_podman_attachment, is_podman_cni_container
from weave.runtimes.published_ports.feature import PublishedPorts

if TYPE_CHECKING:
    from weave.runtimes.podman.plugin import NetavarkPlugin


def build(
    core: RouterCore, ports: PublishedPorts, restart: Callable[[], Awaitable[None]]
) -> Feature[Callable[[RawCniRequest], Awaitable[str]]]:
    """Build the handler of netavark's requests. `restart` restarts the router after an upgrade."""
    podman = LazyFeature(
        "Podman support",
        partial(_build_plugin, core, ports),
        core.component_registry,
        has_previous_state=partial(_has_podman_state, core),
        restart=restart,
    )

    async def handle_request(request: RawCniRequest) -> str:
        plugin = await podman.start()
        await ports.lazy.start()
        return await plugin.handle_request(request)

    async def read_labels(container: str) -> Labels:
        return await (await podman.start()).labels.read_labels(container)

    def read_cni_labels(container: str, netns: Path) -> Awaitable[Labels] | None:
        return read_labels(container) if is_podman_cni_container(container, netns) else None

    core.runtime_inventory.label_sources.subscribe(read_cni_labels)
    core.runtime_inventory.container_sources.subscribe(_list_containers)
    return Feature(name="Podman", controller=handle_request, parts=(podman.component,))


async def _list_containers() -> list[RuntimeContainer]:
    """Return Podman's running containers, even if none of them has loaded the feature."""
    with late_import("Podman support"):
        from weave.runtimes.podman.inventory import list_podman_containers
    return await trio.to_thread.run_sync(list_podman_containers)


async def _has_podman_state(core: RouterCore) -> bool:
    """Return whether this host has a network, a gateway or a container of Podman."""
    return bool(
        core.networks.registry.local_podman_networks
        or core.exposure.snat_gateway_subnets
        or any((attachment.network or "").startswith(PODMAN_PREFIX) for attachment in core.containers.attachments())
        or any(map(is_podman_attachment, core.containers.attachments()))
    )


def _build_plugin(core: RouterCore, ports: PublishedPorts) -> NetavarkPlugin:
    from weave.runtimes.podman.controller import PodmanController
    from weave.runtimes.podman.labels import PodmanLabelController
    from weave.runtimes.podman.plugin import NetavarkPlugin

    settings = core.settings
    controller = PodmanController(core.networks, core.containers, core.exposure, core.runtime_inventory)
    labels = PodmanLabelController(core.containers)

    async def describe_containers() -> list[ContainerDetails]:
        return labels.describe_containers(controller.health)

    core.runtime_inventory.detail_sources.subscribe(describe_containers)
    labels.on_labels_read.subscribe(core.runtime_inventory.on_changed)
    return NetavarkPlugin(
        networks=core.networks,
        controller=controller,
        labels=labels,
        containers=core.containers,
        address_manager=core.address_manager,
        exposure=core.exposure,
        ports=ports.lazy.load(),
        readiness=core.build_cni_add_preconditions(),
        dns_domain="" if settings.no_dns else settings.dns_domain,
        upstream_servers=lambda: () if core.name_servers is None else core.name_servers.server.upstreams,
    )
