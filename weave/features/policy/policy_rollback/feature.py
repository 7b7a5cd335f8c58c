"""Register the rollback of policy changes with the router. Its modules are loaded at the first use."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import TYPE_CHECKING

import trio

from weave.controllers.component import Component, Stage
from weave.controllers.lazy import LazyFeature
from weave.controllers.router_core import RouterCore
from weave.defaults import NPC_SOCKET_NAME
from weave.features.policy.policy_rollback import routes

if TYPE_CHECKING:
    from weave.features.policy.policy_rollback.controller import NetworkPolicySet, PolicyRollbackController


def build(core: RouterCore, policy_set: NetworkPolicySet, restart: Callable[[], Awaitable[None]]) -> Component:
    """Build the loader of the rollback controller. `restart` restarts the router after an upgrade."""
    journal = core.settings.policy_journal_path

    def build_controller() -> PolicyRollbackController:
        from weave.features.policy.policy_rollback.controller import PolicyRollbackController

        return PolicyRollbackController(journal, policy_set, core.settings.socket.with_name(NPC_SOCKET_NAME))

    rollback = LazyFeature(
        "policy rollback",
        build_controller,
        core.component_registry,
        has_previous_state=trio.Path(journal).exists,
        restart=restart,
    )
    return replace(rollback.component, stage=Stage.AFTER_LINKS, api_operations=routes.api_operations(rollback.start))
