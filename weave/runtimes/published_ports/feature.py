"""Register published ports with the router. The controller is loaded at the first use."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from weave.controllers.component import Feature
from weave.controllers.lazy import LazyFeature
from weave.controllers.router_core import RouterCore
from weave.hooks import QueryHook
from weave.nft.hooks import PUBLISHED
from weave.nft.presence import may_have_any_table
from weave.runtimes.published_ports import PORTS_TABLE

if TYPE_CHECKING:
    from weave.runtimes.published_ports.controller import PublishedPortController
    from weave.runtimes.published_ports.ruleset import DnatTarget


@dataclass(frozen=True, slots=True)
class PublishedPorts:
    """The controller, and the hook of a runtime that stores its own DNAT targets."""

    lazy: LazyFeature[PublishedPortController]
    target_sources: QueryHook[[], Sequence[DnatTarget]]

    async def reload(self) -> None:
        """Wait until the targets of `target_sources` are in effect; raise `WeaveError` if that fails."""
        await (await self.lazy.start()).apply()


def build(core: RouterCore) -> Feature[PublishedPorts]:
    """Build the owner of the nftables table `weave_published`."""
    sources: QueryHook[[], Sequence[DnatTarget]] = QueryHook()

    def build_controller() -> PublishedPortController:
        from weave.runtimes.published_ports.controller import PublishedPortController

        controller = PublishedPortController(
            core.state_store,
            core.endpoint_publisher,
            core.datapath,
            core.settings,
            lambda: sources.first_result() or (),
            lambda: core.foreign_interfaces.runtime_bridges,
        )
        core.foreign_interfaces.on_runtime_bridges_changed.subscribe(lambda _bridges: controller.containers_changed())
        return controller

    async def has_state() -> bool:
        return bool(await core.state_store.read(PORTS_TABLE)) or may_have_any_table((PUBLISHED,))

    lazy = LazyFeature("port publishing", build_controller, core.component_registry, has_previous_state=has_state)
    return Feature(name="host ports", controller=PublishedPorts(lazy, sources), parts=(lazy.component,))
