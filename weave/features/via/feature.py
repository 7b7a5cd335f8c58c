"""Register the role of a `--via` host with the router. The controller is loaded at its first use."""

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from weave.api.errors import RouterNotReady
from weave.api.via import FORWARDER_PREFIX
from weave.controllers.component import Component, Stage
from weave.controllers.lazy import LazyFeature
from weave.controllers.networks.vip_gateways import GatewayUser
from weave.controllers.router_core import RouterCore
from weave.features.services.compatibility import HAS_VIA
from weave.features.services.controller import ServiceController
from weave.features.services.gossip import Service
from weave.nft.hooks import VIA
from weave.nft.presence import may_have_any_table

if TYPE_CHECKING:
    from weave.features.via.controller import ViaController


def build(core: RouterCore, services: ServiceController, restart: Callable[[], Awaitable[None]]) -> Component:
    """Build the loader of the controller. `restart` restarts the router after an upgrade."""

    def list_services(names: Iterable[str] | None = None) -> list[Service]:
        return [
            service
            for service in services.definitions(names).values()
            if any(core.local_peer in core.hosts.directory.find(host).candidates for host in service.spec.via_hosts)
        ]

    def build_controller() -> "ViaController":
        from weave.features.via.controller import ViaController

        return ViaController(core, services, list_services)

    async def has_previous_state() -> bool:
        containers = (attachment.container for attachment in core.containers.attachments())
        return any(container.startswith(FORWARDER_PREFIX) for container in containers) or may_have_any_table([VIA])

    via = LazyFeature(
        "via", build_controller, core.component_registry, has_previous_state=has_previous_state, restart=restart
    )

    def load_if_needed(names: Iterable[str] | None = None) -> None:
        if via.loaded is not None or not core.synced.is_finished():
            return
        if list_services(names):
            with suppress(RouterNotReady):  # `LazyFeature` retries, and reports the error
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
