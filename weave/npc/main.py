"""The entry point of `weave-npc`: options, logging, signals and exit status.

The exit status is 0 after a signal, 1 after an error (with one line on standard error), and 2 after a usage error. The
nftables rules stay in the kernel after any exit.
"""

import gc
import logging
import os
import signal
import sys
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from weave import logs
from weave.api.client import Client
from weave.defaults import DEFAULT_POLICY_DIR, DEFAULT_SOCKET
from weave.errors import EnvironmentFailure
from weave.install.requirements import check_platform
from weave.nft.runner import require_nft
from weave.npc.controller import PolicyController
from weave.npc.http.sidecar import exec_haproxy_launcher
from weave.npc.instance import AlreadyRunningError, Starter, exclusive_instance
from weave.npc.kernel.enforcer import RulesetEnforcerOptions
from weave.npc.kernel.netlink import PolicyNetlink
from weave.npc.options import ControllerSettings, parse_options
from weave.npc.placement import PodSource
from weave.npc.source.store import PolicySource
from weave.npc.wipe import remove_unused_controller, resume, wipe
from weave.system.daemon import process
from weave.system.daemon.heap import freeze_loaded_objects
from weave.system.daemon.imports import is_package_replaced
from weave.system.daemon.systemd import READY, STOPPING, notify, ping_watchdog
from weave.system.linux.sockets import is_socket_listening
from weave.system.router_command import start_advice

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
        exec_haproxy_launcher(settings.http_proxy_directory)
    tune_gc()
    trio.run(_run, settings, strict_exception_groups=True)


def tune_gc() -> None:
    """Run Python's garbage collector less often, because clusters and rulesets contain no reference cycles.

    With the default thresholds, the collector took a third of the time to compile ten thousand pods.
    """
    freeze_loaded_objects()
    gc.set_threshold(*GC_THRESHOLDS)


async def _run(settings: ControllerSettings) -> None:
    if os.geteuid() != 0:
        raise EnvironmentFailure("weave-npc changes the kernel's packet filter: run it as root")
    require_nft("no policy can be enforced")
    if settings.wipe:
        await (remove_unused_controller(settings) if settings.is_managed else wipe(settings))
    elif settings.resume:
        await resume(settings)
    else:
        check_platform()
        await _run_exclusively(settings)


async def _run_exclusively(settings: ControllerSettings) -> None:
    if settings.uses_kubernetes:
        if is_socket_listening(settings.status_socket):
            raise AlreadyRunningError(settings.status_socket)
        await _enforce_until_stopped(settings)
        return
    try:
        async with exclusive_instance(settings.status_socket, may_take_over=not settings.is_managed):
            await _enforce_until_stopped(settings)
    except AlreadyRunningError:
        if not settings.is_managed:
            raise
        log.info("another weave-npc has started in the meantime")


async def _enforce_until_stopped(settings: ControllerSettings) -> None:
    from weave.npc.status import serve_unix  # slow to import; usage errors do not need it

    starter = Starter.ROUTER if settings.is_managed else Starter.OPERATOR
    if "NOTIFY_SOCKET" in os.environ:
        starter = Starter.SYSTEMD
        await require_router(settings.socket)
        report = await trio.to_thread.run_sync(Client(settings.socket).report)
        settings = replace(settings, bridge=report["Bridge"]["Name"])  # the router starts the unit without options
    source, mode = make_policy_source(settings)
    with PolicyNetlink() as kernel:
        controller = PolicyController(
            source,
            settings.socket,
            mode,
            kernel,
            RulesetEnforcerOptions(bridge=settings.bridge, allows_multicast=settings.allows_multicast),
            settings.node_name or "",
            settings.http_proxy_directory,
            settings.http_proxy_mode,
            settings.learned_domain_ips_path,
            settings.domain_min_lifetime_s,
            starter,
            settings.filtered_bridges_path,
        )
        async with trio.open_nursery() as nursery:
            if settings.is_managed:
                controller.router_watcher.on_connected.subscribe(partial(_stop_if_upgraded, nursery.cancel_scope))
            await nursery.start(process.handle_stop_signals, partial(_stop_on_signal, nursery.cancel_scope))
            await nursery.start(partial(serve_unix, controller, settings.status_socket))
            await _start_metrics_server(nursery, controller, settings)
            nursery.start_soon(ping_watchdog)
            nursery.start_soon(controller.run)
            await controller.initial_policy_enforced.wait()
            notify(READY)


async def _start_metrics_server(
    nursery: trio.Nursery, controller: PolicyController, settings: ControllerSettings
) -> None:
    """Serve the metrics. Without Kubernetes, no probe needs the port, so a port in use must not block containers."""
    from weave.npc.status import serve_tcp

    try:
        if settings.metrics_address is not None:
            await nursery.start(partial(serve_tcp, controller, *settings.metrics_address))
    except EnvironmentFailure as exc:
        if controller.starter is Starter.OPERATOR:
            raise
        log.error("cannot start the metrics listener", extra=logs.fields(reason=exc))  # noqa: TRY400 - not a bug


async def require_router(api_socket: Path) -> None:
    """Raise `EnvironmentFailure` if no router runs. `systemctl start` would otherwise block until its timeout."""
    with trio.move_on_after(ROUTER_TIMEOUT_S):
        while not is_socket_listening(api_socket):  # noqa: ASYNC110 - another process creates the socket
            await trio.sleep(ROUTER_POLL_S)
        return
    raise EnvironmentFailure(f"cannot enforce policy without a router at {api_socket}; {start_advice(str(api_socket))}")


def make_policy_source(settings: ControllerSettings) -> tuple[PolicySource, PodSource]:
    """Return the policy source, and the `PodSource` that selects where pods are read from."""
    if not settings.uses_kubernetes:
        return _make_file_source(settings), PodSource.CONTAINERS
    from weave.kube.config import discover_config  # slow to import, and only needed with Kubernetes
    from weave.npc.source.kubernetes import KubernetesPolicySource

    config = discover_config(os.environ, settings.kubeconfig)
    return KubernetesPolicySource(config, settings.node_name or os.uname().nodename), PodSource.KUBERNETES


def _make_file_source(settings: ControllerSettings) -> PolicySource:
    """Return the source of this host's files. The router's process continues with the files of its predecessor."""
    from weave.npc.source.accepted_files import AcceptedFilesRecord  # loads the YAML parser
    from weave.npc.source.directory import DirectorySource, NoDirectorySource
    from weave.npc.source.required_files import RequiredFilesRecord

    accepted = AcceptedFilesRecord(settings.accepted_files_path)
    default = Path(DEFAULT_POLICY_DIR) if settings.socket == Path(DEFAULT_SOCKET) else None
    directory = settings.policy_dir or (accepted.directory if accepted.files else default or accepted.directory)
    if directory is None:
        return NoDirectorySource()
    return DirectorySource(
        directory.absolute(),
        RequiredFilesRecord(settings.required_files_path),
        accepted,
        may_be_missing=settings.policy_dir in (None, default),
    )


def _stop_if_upgraded(scope: trio.CancelScope) -> None:
    """Exit when a restarted router has another version. That router starts its own version of this program."""
    if is_package_replaced():
        log.info("stopping, because weave was upgraded; the nftables policy rules stay in force")
        scope.cancel()


def _stop_on_signal(scope: trio.CancelScope, number: signal.Signals) -> None:
    log.info("stopping; the nftables policy rules stay in force", extra=logs.fields(signal=number.name))
    notify(STOPPING)
    scope.cancel()
