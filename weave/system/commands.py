"""Run an external command, such as `nft`, with a deadline.

To run the command in another network namespace, this module uses `nsenter`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from subprocess import CompletedProcess

import trio

from weave.errors import EnvironmentFailure
from weave.system.daemon.resources import restore_descriptor_limit

PROGRAM_DEADLINE_S = 10.0
"""The timeout of an external command. One run of `nft` normally takes 20 ms."""


@dataclass(frozen=True, slots=True)
class ChildStartHook:
    """The `task_status` of `trio.run_process`, which is notified before the child receives its standard input."""

    on_started: Callable[[int], None] = lambda _pid: None

    def started(self, process: trio.Process) -> None:
        """Restore the descriptor limit of the child, and pass its PID to the callback."""
        restore_descriptor_limit(process.pid)
        self.on_started(process.pid)


async def run_program(
    command: Sequence[str],
    stdin: bytes,
    namespace: int | None,
    advice: str,
    deadline_s: float | None = None,
    on_started: Callable[[int], None] = lambda _: None,
) -> CompletedProcess[bytes]:
    """Run a command and return its output and exit status.

    `advice` says how to install the program; `on_started` is called with the PID.
    """
    deadline_s = PROGRAM_DEADLINE_S if deadline_s is None else deadline_s
    program = command[0]
    passed = () if namespace is None else (namespace,)
    if namespace is not None:
        command = ["nsenter", f"--net=/proc/self/fd/{namespace}", *command]
    start = partial(
        trio.run_process,
        command,
        stdin=stdin,
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        pass_fds=passed,
        task_status=ChildStartHook(on_started),
    )
    try:
        with trio.fail_after(deadline_s):
            return await start()
    except trio.TooSlowError as exc:
        raise EnvironmentFailure(f"{program} timed out after {deadline_s:g} s; weave retries it") from exc
    except OSError as exc:
        raise EnvironmentFailure(f"cannot run {program}: {exc.strerror}; {advice}") from exc


def first_line(output: bytes) -> str:
    """Return the first line that a program printed."""
    return output.decode(errors="replace").strip().partition("\n")[0]
