"""`weave-npc --wipe` and `--resume`: stop enforcing policy on this host, and start again."""

import logging

from weave.defaults import NPC_UNIT
from weave.errors import EnvironmentFailure, LocalError
from weave.nft.hooks import OWN, STEERING, UNSTEERED
from weave.nft.runner import remove
from weave.npc.http.foreign_bridges import connect_foreign_bridges
from weave.npc.http.host import delete_proxy_bridge_port
from weave.npc.instance import Starter, exclusive_instance, find_starter, is_enabled_by_operator
from weave.npc.kernel import nft
from weave.npc.kernel.bridge_netfilter import restore_bridge_options
from weave.npc.options import ControllerSettings
from weave.npc.router_watch import set_router_flag
from weave.npc.ruleset.nft_text import render_table_deletion
from weave.system.commands import first_line, run_program
from weave.system.linux.sockets import is_socket_listening

log = logging.getLogger("weave.npc")


async def wipe(settings: ControllerSettings) -> None:
    """Free this host: keep the router from starting the controller, stop the controller, and remove its rules."""
    starter = await find_starter(settings.status_socket)
    if starter is Starter.OPERATOR:
        raise LocalError(
            f"cannot remove the policy rules: weave-npc is running (it listens on {settings.status_socket}) and would "
            "restore them. Stop it first, for example with `systemctl disable --now weave-npc`"
        )
    has_router = is_socket_listening(settings.socket)
    if has_router:
        await set_router_flag(settings.socket, "wiped", is_set=True)
    else:
        log.warning(
            "the router is not running. No action is needed after `weave reset`, or if this host had no policies. "
            "Otherwise the router enforces them again: start the router, and run `weave-npc --wipe` again"
        )
    if starter is Starter.SYSTEMD:
        await _stop_unit()
    async with exclusive_instance(settings.status_socket, may_take_over=True):
        if has_router:  # first, or the router would block containers as after a flush
            await set_router_flag(settings.socket, "required", is_set=False)
        await _remove_rules_and_files(settings)


async def remove_unused_controller(settings: ControllerSettings) -> None:
    """Stop the controller and remove its rules for the router, unless the operator has started or enabled it."""
    starter = await find_starter(settings.status_socket)
    if await is_enabled_by_operator(starter):
        return
    if starter is Starter.SYSTEMD:
        await _stop_unit()
    async with exclusive_instance(settings.status_socket, may_take_over=True):
        await _remove_rules_and_files(settings)


async def resume(settings: ControllerSettings) -> None:
    """Let the router start the controller again after a wipe. The router replies when the rules are loaded."""
    await set_router_flag(settings.socket, "wiped", is_set=False)


async def _stop_unit() -> None:
    done = await run_program(["systemctl", "stop", NPC_UNIT], b"", None, "check the PATH")
    if done.returncode:
        raise EnvironmentFailure(f"cannot stop {NPC_UNIT}: {first_line(done.stderr)}")


async def _remove_rules_and_files(settings: ControllerSettings) -> None:
    """Remove the controller's nftables tables, HTTP proxy, bridge options, learned IPs and records of policy files."""
    await nft.load(render_table_deletion())
    await remove((STEERING, UNSTEERED, OWN))
    await delete_proxy_bridge_port()
    await connect_foreign_bridges(())
    restore_bridge_options(settings.filtered_bridges_path)
    try:
        for path in (
            settings.filtered_bridges_path,
            settings.learned_domain_ips_path,
            settings.required_files_path,
            settings.accepted_files_path,
        ):
            if path.exists():  # on Kubernetes, the root filesystem is read-only
                path.unlink()
    except OSError as exc:
        raise EnvironmentFailure(f"cannot remove {exc.filename}: {exc.strerror}") from exc
