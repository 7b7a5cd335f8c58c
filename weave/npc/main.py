"""The entry point of `weave-npc`: options, logging, signals and exit status.

The exit status is 0 after a signal, 1 after an error (with one line on standard error), and 2 after a usage error. The
nftables rules stay in the kernel after any exit.
"""

import gc
import logging
import os
import signal
import socket
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path

import trio

from weave import logs
from weave.defaults import NPC_FILES_NAME
from weave.errors import EnvironmentFailure, LocalError
from weave.install.requirements import check_platform
from weave.nft.hooks import OWN, STEERING, UNSTEERED
from weave.nft.runner import remove, require_nft
from weave.npc.controller import PolicyController
from weave.npc.http.foreign_bridges import connect_foreign_bridges
from weave.npc.http.host import delete_proxy_bridge_port
from weave.npc.http.sidecar import exec_haproxy_launcher
from weave.npc.kernel import nft
from weave.npc.kernel.enforcer import RulesetEnforcerOptions
from weave.npc.kernel.netlink import PolicyNetlink
from weave.npc.options import ControllerSettings, parse_options
from weave.npc.placement import PodSource
from weave.npc.router_watch import report_policy_required
from weave.npc.ruleset.nft_text import render_table_deletion
from weave.npc.source.required_files import RequiredFilesRecord
from weave.npc.source.store import PolicySource
from weave.system import process
from weave.system.router_command import start_advice
from weave.system.systemd import READY, STOPPING, notify, ping_watchdog

log = logging.getLogger("weave.npc")

GC_THRESHOLDS = (50_000, 20, 20)
ROUTER_TIMEOUT_S = 5.0
"""The time for which a start by systemd waits for the router. After a failure, systemd starts the controller again."""
ROUTER_POLL_S = 0.2


def main(argv: Sequence[str] | None = None) -> None:
    """Enforce policy on this host until stopped, then exit."""
    process.run_and_exit("weave-npc", partial(_start, sys.argv[1:] if argv is None else argv))


def _start(arguments: Sequence[str]) -> None:
    settings = parse_options(arguments, os.environ)
    logs.configure(settings.log_level, settings.log_format)
    if settings.http_proxy_mode == "only":
        exec_haproxy_launcher(http_proxy_directory(settings))
    tune_gc()
    trio.run(_run, settings, strict_exception_groups=True)


def tune_gc() -> None:
    """Run Python's garbage collector less often, because clusters and rulesets contain no reference cycles.

    With the default thresholds, the collector took a third of the time to compile ten thousand pods.
    """
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)


async def _run(settings: ControllerSettings) -> None:
    from weave.npc.status import serve_tcp, serve_unix  # slow to import; usage errors do not need it

    if os.geteuid() != 0:
        raise EnvironmentFailure("weave-npc changes the kernel's packet filter: run it as root")
    require_nft("no policy can be enforced")
    if settings.wipe:
        await wipe(settings)
        return
    check_platform()
    if is_socket_listening(settings.status_socket):
        raise LocalError(
            f"another weave-npc runs on this host (it listens on {settings.status_socket}). To restart it, run "
            "`systemctl restart weave-npc`, or stop that process first"
        )
    if "NOTIFY_SOCKET" in os.environ:
        await require_router(settings.socket)
    source, mode = make_policy_source(settings)
    with PolicyNetlink() as kernel:
        controller = PolicyController(
            source,
            settings.socket,
            mode,
            kernel,
            RulesetEnforcerOptions(bridge=settings.bridge, allows_multicast=settings.allows_multicast),
            settings.node_name or "",
            http_proxy_directory(settings),
            settings.http_proxy_mode,
            learned_domain_ips_path(settings),
            settings.domain_min_lifetime_s,
        )
        async with trio.open_nursery() as nursery:
            await nursery.start(process.handle_stop_signals, partial(_stop_on_signal, nursery.cancel_scope))
            await nursery.start(partial(serve_unix, controller, settings.status_socket))
            if settings.metrics_address is not None:
                await nursery.start(partial(serve_tcp, controller, *settings.metrics_address))
            nursery.start_soon(ping_watchdog)
            nursery.start_soon(controller.run)
            await controller.initial_policy_enforced.wait()
            notify(READY)


async def require_router(api_socket: Path) -> None:
    """Raise `EnvironmentFailure` if no router runs. `systemctl start` would otherwise block until its timeout."""
    with trio.move_on_after(ROUTER_TIMEOUT_S):
        while not is_socket_listening(api_socket):  # noqa: ASYNC110 - another process creates the socket
            await trio.sleep(ROUTER_POLL_S)
        return
    raise EnvironmentFailure(f"cannot enforce policy without a router at {api_socket}; {start_advice(str(api_socket))}")


async def wipe(settings: ControllerSettings) -> None:
    """Remove the controller's nftables tables, its HTTP proxy, its learned IPs and its record of policy files."""
    if is_socket_listening(settings.status_socket):
        raise LocalError(
            f"cannot remove the policy rules: weave-npc is running (it listens on {settings.status_socket}) and would "
            "restore them. Stop it first, for example with `systemctl disable --now weave-npc`"
        )
    if is_socket_listening(settings.socket):  # first, or the router would block containers as after a flush
        await report_policy_required(settings.socket, is_required=False)
    else:
        log.warning(
            "the router is not running. No action is needed after `weave reset`, or if this host had no policies. "
            "Otherwise containers are blocked after the next boot: start the router, and run `weave-npc --wipe` again"
        )
    await nft.load(render_table_deletion())
    await remove((STEERING, UNSTEERED, OWN))
    await delete_proxy_bridge_port()
    await connect_foreign_bridges(())
    try:
        learned_domain_ips_path(settings).unlink(missing_ok=True)
        if required_files_path(settings).exists():  # on Kubernetes, the root filesystem is read-only
            required_files_path(settings).unlink()
    except OSError as exc:
        raise EnvironmentFailure(f"cannot remove {exc.filename}: {exc.strerror}") from exc


def learned_domain_ips_path(settings: ControllerSettings) -> Path:
    """Return the file for the learned IPs of domain names, next to the controller's socket."""
    return settings.status_socket.with_suffix(".domains")


def required_files_path(settings: ControllerSettings) -> Path:
    """Return the record of the policy files in force, which must survive a reboot."""
    return settings.state_dir / NPC_FILES_NAME


def http_proxy_directory(settings: ControllerSettings) -> Path:
    """Return the directory for the HTTP proxy's files, next to the controller's socket."""
    return settings.status_socket.with_suffix(".http")


def is_socket_listening(path: Path) -> bool:
    """Return whether a process is listening on this socket."""
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0


def make_policy_source(settings: ControllerSettings) -> tuple[PolicySource, PodSource]:
    """Return the policy source, and the `PodSource` that selects where pods are read from."""
    if settings.policy_dir is not None:
        from weave.npc.source.directory import DirectorySource  # loads the YAML parser

        return DirectorySource(
            settings.policy_dir, RequiredFilesRecord(required_files_path(settings))
        ), PodSource.CONTAINERS
    from weave.kube.config import discover_config  # slow to import, and only needed with Kubernetes
    from weave.npc.source.kubernetes import KubernetesPolicySource

    config = discover_config(os.environ, settings.kubeconfig)
    return KubernetesPolicySource(config, settings.node_name or os.uname().nodename), PodSource.KUBERNETES


def _stop_on_signal(scope: trio.CancelScope, number: signal.Signals) -> None:
    log.info("stopping; the nftables policy rules stay in force", extra=logs.fields(signal=number.name))
    notify(STOPPING)
    scope.cancel()
