"""Register notifications with the router. Their modules are loaded once the cluster has a receiver."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from random import SystemRandom
from typing import TYPE_CHECKING

from weave.api.diagnosis.subjects import Evaluation
from weave.api.errors import RouterNotReady
from weave.api.report import Report
from weave.controllers.component import Component, Stage
from weave.controllers.lazy import LazyFeature
from weave.controllers.router_core import RouterCore
from weave.features.notify import routes
from weave.mesh import channels
from weave.mesh.gossip.entries import ChannelChange
from weave.model.names import PeerName

if TYPE_CHECKING:
    from weave.features.notify.controller import NotifyController


def build(
    core: RouterCore,
    report: Callable[[], Report],
    check: Callable[[], Awaitable[Evaluation]],
    drained_peers: Callable[[], Collection[PeerName]],
) -> Component:
    """Build the loader of the controller. `check` runs `weave check` on all hosts."""
    backlog: dict[tuple[PeerName, bytes], ChannelChange] = {}

    def build_controller() -> NotifyController:
        from weave.features.notify.controller import NetworkView, NotifyController
        from weave.features.notify.survey import Observations, select_watched_hosts

        async def observe() -> Observations:
            evaluation = await check()
            nicknames = select_watched_hosts(
                core.hosts.nicknames(), core.mesh.core.nicknames(), core.ipam_controller.ring_owners()
            )
            return Observations(
                evaluation=evaluation, report=report(), nicknames=nicknames, presence=core.presence.current
            )

        network = NetworkView(
            presence=lambda: core.presence.current,
            nicknames=core.hosts.nicknames,
            drained_peers=drained_peers,
            observe=observe,
        )
        controller = NotifyController(core.mesh, core.state_store, core.synced, network, rng=SystemRandom())
        core.presence.on_changed.subscribe(controller.record_change)
        core.runtime_inventory.on_changed.subscribe(controller.record_change)
        core.hosts.needed_hosts.subscribe(controller.state.hosts_with_incidents)
        controller.replica.receive([*backlog.values()])
        backlog.clear()
        return controller

    notify = LazyFeature("`weave notify`", build_controller, core.component_registry)

    def receive_entries(changes: Sequence[ChannelChange]) -> None:
        if notify.loaded is not None:
            notify.loaded.replica.receive(changes)
            return
        backlog.update({(change.owner, change.key): change for change in changes})
        if any(change.value is not None for change in changes):
            with suppress(RouterNotReady):  # `LazyFeature` retries, and reports the error
                notify.load()

    return replace(
        notify.component,
        stage=Stage.AFTER_LINKS,
        gossip_handlers={channels.NOTIFY: receive_entries},
        capabilities={channels.NOTIFY: {}},
        api_operations=routes.api_operations(notify, bool(core.settings.passwords)),
    )
