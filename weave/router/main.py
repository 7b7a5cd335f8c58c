"""Start a router as a process: options, log, signals, exit status.

The exit status is 0 after a requested stop, 1 with one line on standard error after an error, and 2 for wrong usage. A
password on the command line is first moved to the environment, because process lists show command lines.
"""

import faulthandler
import logging
import os
import signal
import sqlite3
import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, NoReturn

import trio

from weave import logs
from weave.clock import WallAlignedClock
from weave.config.advice import config_command_hint
from weave.config.settings import Settings, parse_settings, strip_password_argument
from weave.defaults import DEFAULT_SOCKET
from weave.errors import WeaveError
from weave.install.founding import with_default_password
from weave.install.requirements import check_platform, check_sqlite_version
from weave.system import output
from weave.system.daemon import heap, process
from weave.system.daemon.resources import raise_descriptor_limit
from weave.system.daemon.systemd import ping_watchdog

if TYPE_CHECKING:
    from weave.router.router import Router

log = logging.getLogger("weave.router")

SWITCH_INTERVAL_S = 0.0005
"""The GIL switch interval. The threads that write to disk or work in a container's namespace run only briefly. With
Python's default of 5 ms, an attach would spend most of its time waiting for the GIL."""
SHUTDOWN_DEADLINE_S = 15.0
"""A graceful shutdown takes at most a few seconds. After this deadline, the process dumps its stacks and exits; the
state file is crash-safe. The deadline is shorter than `TimeoutStopSec` of the systemd unit."""


def main(argv: Sequence[str] | None = None) -> None:
    """Run a router with these arguments until it is stopped. This function never returns."""
    process.run_and_exit("weave router", partial(_start, sys.argv[1:] if argv is None else argv), _describe_failure)


def _describe_failure(error: WeaveError) -> str:
    """Return the message of a fatal error. In the service's journal, add how to change an option that it advises."""
    hint = config_command_hint(error.router_option, DEFAULT_SOCKET) if "JOURNAL_STREAM" in os.environ else ""
    return f"{error}. {hint}" if hint else str(error)


def _start(argv: Sequence[str]) -> None:
    arguments, secret = strip_password_argument(argv)
    if secret is not None:
        os.environ["WEAVE_PASSWORD"] = secret
        _exec_router(arguments, os.environ)
    with output.exit_on_write_error("weave router"):  # --help
        arguments = with_default_password(arguments, os.environ)
        settings = parse_settings(arguments, os.environ)
    environment = dict(os.environ)
    os.environ.pop("WEAVE_PASSWORD", None)
    logs.configure(settings.log_level, settings.log_format)
    raise_descriptor_limit()
    heap.limit_fragmentation()
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    check_options = partial(parse_settings, arguments, environment)
    if trio.run(_run_router, settings, check_options, clock=WallAlignedClock(), strict_exception_groups=True):
        _exec_router(arguments, environment)


def _exec_router(arguments: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Replace this process with a new router. The process ID stays, so a supervisor notices no exit."""
    os.execve(sys.executable, [sys.executable, "-P", "-m", "weave.router", *arguments], environment)  # noqa: S606 - this program


async def _run_router(settings: Settings, check_options: Callable[[], object]) -> bool:
    """Run the router until it stops; return whether it must start again."""
    check_platform()
    with process.defer_gc():
        from weave.router.router import Router, require_root_user

    require_root_user(os.geteuid())
    check_sqlite_version(sqlite3.sqlite_version_info)
    router = Router(settings, check_options)
    if settings.wipe:
        await router.wipe()
        return False
    async with trio.open_nursery() as nursery:
        await nursery.start(process.handle_stop_signals, partial(_stop_on_signal, router))
        nursery.start_soon(ping_watchdog)
        await router.run()
        nursery.cancel_scope.cancel()
    return router.needs_restart


def _stop_on_signal(router: Router, number: signal.Signals) -> None:
    log.info("stopping", extra=logs.fields(signal=number.name))
    faulthandler.dump_traceback_later(SHUTDOWN_DEADLINE_S, exit=True)
    router.stop(may_restart=number == signal.SIGTERM)
