"""`weave logs`: find the router's log in a file, in the journal or in a container runtime, and print it."""

import os
import re
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

import click

from weave.api.client import Client, Unreachable
from weave.cli.common import router_client
from weave.cli.diagnosis.liveness import candidate_log_paths
from weave.errors import LocalError
from weave.system.router_command import SERVICE, start_command

JOURNAL_TIMEOUT_S = 5.0
_CONTAINER = re.compile(r"(docker|libpod)[-/]([0-9a-f]{64})")
_UNIT = re.compile(r"/([^/\n]+\.service)$", re.MULTILINE)


@click.command(epilog="Example: weave logs -f")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new lines, until ctrl-c.")
@click.option("-n", "--lines", "--tail", type=click.IntRange(min=0), metavar="N", help="Print only the last N lines.")
def logs(follow: bool, lines: int | None) -> None:
    """Show the log of this host's router, whether it is in a file, in the journal, or in Docker or Podman.

    If the router is not running, this command shows the log of its last run.
    """
    program, *source = find_log_command(router_client())
    if shutil.which(program) is None:
        raise LocalError(f"cannot read the router's log: {program} is not installed")
    option, everything = {"tail": ("-n", "+1"), "journalctl": ("--lines", "all")}.get(program, ("--tail", "-1"))
    options = [option, everything if lines is None else str(lines), *(["-f"] if follow else [])]
    os.execvp(program, [program, *source[:-1], *options, source[-1]])  # noqa: S606 - a fixed list of programs


def find_log_command(router: Client) -> list[str]:
    """Return the command line that prints the router's log. Its last argument identifies the log."""
    try:
        try:
            return _log_command_for_process(router.server_pid())
        except Unreachable as exc:
            if isinstance(exc.__cause__, PermissionError):
                raise
        except FileNotFoundError:  # the router has just exited, or runs in another PID namespace
            pass
        return _log_command_for_last_run(router)
    except PermissionError as exc:
        raise LocalError("only root can read the router's log; use `sudo weave logs`") from exc


def _log_command_for_process(pid: int) -> list[str]:
    stderr = Path(f"/proc/{pid}/fd/2")
    target = stderr.readlink()
    if stderr.is_file():  # the file may be deleted, or in another mount namespace
        return ["tail", str(target if target.exists() and target.samefile(stderr) else stderr)]
    return log_command_for_cgroup(Path(f"/proc/{pid}/cgroup").read_text(encoding="utf-8"), str(target))


def log_command_for_cgroup(cgroup: str, stderr: str) -> list[str]:
    """Return the command that shows a process's log, based on the process's cgroups and stderr target."""
    if "kubepods" in cgroup:
        raise LocalError("the router runs in a Kubernetes pod; use `kubectl logs` on this node's weave-net pod")
    if container := _CONTAINER.search(cgroup):
        return ["docker" if container[1] == "docker" else "podman", "logs", container[2]]
    if stderr.startswith("socket:") and (unit := _UNIT.search(cgroup)):
        return _journalctl_command(unit[1])
    raise LocalError(
        f"the router writes its log to {stderr}, which this command cannot read; see the terminal or the "
        "program that started the router"
    )


def _log_command_for_last_run(router: Client) -> list[str]:
    found = [(path.stat().st_mtime, ["tail", str(path)]) for path in candidate_log_paths(router) if path.is_file()]
    if start_command(router.socket_path) == SERVICE:
        found.append((_last_journal_entry_time(), _journalctl_command("weave.service")))
    if not found:
        raise LocalError(
            f"no router is running, and there is no log in {candidate_log_paths(router)[0].parent}; start the "
            f"router with `{start_command(router.socket_path)}`"
        )
    return max(found)[1]


def _journalctl_command(unit: str) -> list[str]:
    return ["journalctl", "--no-pager", f"--unit={unit}"]


def _last_journal_entry_time() -> float:
    """Return the Unix time of the service's last journal entry; 0 if there is none."""
    with suppress(OSError, ValueError, subprocess.TimeoutExpired):
        done = subprocess.run(
            [*_journalctl_command("weave.service"), "--quiet", "--lines=1", "--output=short-unix"],
            capture_output=True,
            timeout=JOURNAL_TIMEOUT_S,
            check=False,
        )
        return float(done.stdout.partition(b" ")[0])
    return 0.0
