"""Start-up and exit of weave's daemons: a one-line error message, and a graceful shutdown at the first signal."""

import gc
import logging
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import NoReturn

import trio

from weave.errors import WeaveError
from weave.logs import add_syslog_priority, is_journal
from weave.system.daemon.heap import freeze_loaded_objects
from weave.system.output import flush_stdout

INTERRUPTED = 128 + signal.SIGINT
"""The conventional exit status after SIGINT."""
STOPPING_SIGNALS = (signal.SIGTERM, signal.SIGINT)
LOADING_THRESHOLD = 50_000
"""While modules are loaded, the garbage collector runs after this many allocations instead of 700."""


def run_and_exit(program: str, body: Callable[[], None], describe_error: Callable[[WeaveError], str] = str) -> NoReturn:
    """Run `body`, then exit with status 0. After a `WeaveError`, print a one-line error and exit with status 1."""
    failure: WeaveError | None = None
    try:
        body()
    except* WeaveError as group:
        failure = first_error(group)
    except* KeyboardInterrupt:  # before the signal handler is installed
        raise SystemExit(INTERRUPTED) from None
    finally:
        flush_stdout(program)  # of help, too
    sys.exit(0 if failure is None else format_fatal(f"{program}: {describe_error(failure)}"))


def format_fatal(text: str) -> str:
    """Format a fatal error for standard error. If standard error is the systemd journal, prefix the syslog priority."""
    return add_syslog_priority(text, logging.ERROR) if is_journal(sys.stderr) else text


def first_error[E: BaseException](group: BaseExceptionGroup[E]) -> E:
    """Return the first error in an exception group, to report to the operator."""
    first = group.exceptions[0]
    return first_error(first) if isinstance(first, BaseExceptionGroup) else first


@contextmanager
def defer_gc() -> Iterator[None]:
    """Defer garbage collection while modules are loaded, and then exclude the loaded objects from collection.

    Nearly all of these objects live until exit. A collection that scans them pauses the process for 40 ms.
    """
    usual = gc.get_threshold()
    gc.set_threshold(LOADING_THRESHOLD)
    try:
        yield
    finally:
        gc.set_threshold(*usual)
    freeze_loaded_objects()


async def handle_stop_signals(
    stop: Callable[[signal.Signals], None], task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Call `stop` at the first SIGTERM or SIGINT; a second signal ends the process at once."""
    with trio.open_signal_receiver(*STOPPING_SIGNALS) as signals:
        task_status.started()
        async for number in signals:
            for signal_number in STOPPING_SIGNALS:
                signal.signal(signal_number, signal.SIG_DFL)
            stop(signal.Signals(number))
            return
