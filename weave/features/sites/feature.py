"""Register sites with the router. Only the replica is loaded until the network has a setting of `weave sites`."""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from weave.api.errors import RouterNotReady
from weave.controllers.component import Component, Stage
from weave.controllers.lazy import LazyFeature
from weave.controllers.router_core import RouterCore
from weave.features.services.controller import ServiceController
from weave.features.sites import routes
from weave.features.sites.replica import SiteReplica
from weave.features.vip.feature import VipFeature

if TYPE_CHECKING:
    from weave.features.sites.controller import SiteController


def build(
    core: RouterCore, services: ServiceController, vips: VipFeature, restart: Callable[[], Awaitable[None]]
) -> Component:
    """Build the replica, and the loader of the site controller. `restart` restarts the router after an upgrade."""
    replica = SiteReplica(core.mesh, core.local_peer, core.state_store)
    build_controller = partial(_build_controller, core, replica, services, vips)
    sites = LazyFeature("sites", build_controller, core.component_registry, restart=restart)

    def load() -> None:
        with suppress(RouterNotReady):  # `LazyFeature` retries, and reports the error
            sites.load()

    replica.on_settings_changed.subscribe(load)
    return Component(
        name="sites",
        stage=Stage.AFTER_LINKS,
        parts=(replica.component, sites.component),
        api_operations=routes.api_operations(sites.start, lambda: bool(replica.settings.all_keys())),
    )


def _build_controller(
    core: RouterCore, replica: SiteReplica, services: ServiceController, vips: VipFeature
) -> "SiteController":
    from weave.features.sites.controller import SiteController
    from weave.features.sites.publisher import ContainerPublisher

    def list_drained() -> set[str]:
        if vips.drain.is_drained:
            return {attachment.container for attachment in core.containers.attachments()}
        backends = [backend for service in services.status.reports() for backend in service["Backends"]]
        return {backend["ContainerID"] for backend in backends if backend["State"] == "draining"}

    controller = SiteController(
        core,
        replica,
        lambda settings: ContainerPublisher(core, replica, settings, list_drained, services.tables.wait_until_ready),
        services.status.reports,
    )
    services.on_changed.subscribe(controller.services_changed)
    vips.controller.subscribe(controller.services_changed)  # a service reports its external IP once it is requested
    vips.drain.on_drain_changed.subscribe(lambda _is_drained: controller.services_changed())
    return controller
