"""Run a lab without root, in a user namespace with its own mount, network and PID namespaces.

`unshare` creates the namespaces, and `userns_init.py` keeps them alive. Each later `weave lab` command finds the
`unshare` process in /proc and joins its namespaces, so no file is left on the machine. Killing that process removes the
whole lab.

`python -m weave.lab.userns COMMAND...` runs any command in temporary namespaces. This module imports only the standard
library, because `make demo` runs it before anything is installed.
"""

import ctypes
import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.lab.programs import add_sbin_to_path, require_programs
from weave.system.linux import pidfd

STOP_TIMEOUT_S = 10.0
UNPRIVILEGED = (
    "creating network namespaces needs root with CAP_SYS_ADMIN and CAP_NET_ADMIN; use sudo, or prefix the "
    "command with `python -m weave.lab.userns` to run it in a user namespace"
)
_INIT = Path(__file__).with_name("userns_init.py")
_UNSHARE = ("unshare", "--map-root-user", "--net", "--mount", "--pid", "--fork", "--mount-proc", "--kill-child")
_CAPABILITIES = 1 << 21 | 1 << 12  # CAP_SYS_ADMIN, CAP_NET_ADMIN
_PR_SET_PDEATHSIG = 1
_SYSCTLS = (
    ("user.max_user_namespaces", "0", "15000"),
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),
)
"""Each sysctl that can forbid user namespaces, with the forbidding value and an allowing value."""
_libc = ctypes.CDLL(None, use_errno=True)
_created: list[subprocess.Popen[str]] = []
"""Keeps the standard input of temporary namespaces open for as long as this process runs."""


def is_privileged() -> bool:
    """Return whether this process can create network namespaces. Root in a container usually cannot."""
    status = Path("/proc/self/status").read_text(encoding="utf-8", errors="replace")
    effective = int(status.partition("CapEff:")[2].split()[0], 16)
    return os.geteuid() == 0 and effective & _CAPABILITIES == _CAPABILITIES


def enter_temporary_namespaces() -> None:
    """If this process is unprivileged, run the rest of the program in new namespaces, which are removed at exit."""
    if not is_privileged():
        _join_namespaces_and_fork(_create_namespaces(""), lambda: False)


def enter_rootless_lab(lab: str, *, keep: Callable[[], bool] | None = None) -> None:
    """If this process is unprivileged, run the rest of the program in the namespaces of a rootless lab.

    If the lab has no namespaces yet, they are created only if the callback `keep` is given. `keep` is called when the
    program exits; if it returns false, the namespaces are removed.
    """
    if is_privileged():
        return
    pid = _find_unshare_pid(lab)
    if pid is not None or keep is not None:
        _join_namespaces_and_fork(pid or _create_namespaces(lab), keep or (lambda: True))


def gain_lab_file_access(lab: str) -> None:
    """Give an unprivileged process access to a rootless lab's files, without changing its network namespace."""
    if not is_privileged() and (pid := _find_unshare_pid(lab)) is not None:
        _join_namespaces(pid, ("user", "mnt"))


def remove_rootless_labs(lab: str | None) -> bool:
    """Remove one rootless lab of this user, or all such labs if the name is None; return whether any existed."""
    pids = [pid for name, pid in _list_rootless_labs() if lab in (name, None)]
    for pid in pids:
        _kill_unshare_process(pid)
    return bool(pids)


def _list_rootless_labs() -> Iterator[tuple[str, int]]:
    """Yield the name and the `unshare` process of each rootless lab of this user."""
    for path in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has exited
            words = os.fsdecode((path / "cmdline").read_bytes()).split("\0")[:-1]
            if (
                tuple(words[: len(_UNSHARE)]) == _UNSHARE
                and Path(words[-2]).name == _INIT.name
                and words[-1]
                and path.stat().st_uid == os.geteuid()
            ):
                yield words[-1], int(path.name)


def _find_unshare_pid(lab: str) -> int | None:
    return next((pid for name, pid in _list_rootless_labs() if name == lab), None)


def _create_namespaces(lab: str) -> int:
    """Create the namespaces of a lab, and return the process that owns them."""
    require_programs({"unshare": "util-linux"})
    process = subprocess.Popen(
        [*_UNSHARE, sys.executable, "-IS", str(_INIT), lab],
        cwd="/",
        text=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        start_new_session=True,
    )
    assert process.stdout is not None
    if (line := process.stdout.readline()) != "ready\n":
        reason = (line + process.communicate()[0]).strip().rpartition("\n")[2]
        raise EnvironmentFailure(f"cannot create namespaces for the lab ({reason}); {_user_namespace_advice()}")
    _created.append(process)
    return process.pid


def _user_namespace_advice() -> str:
    for name, forbidding, allowing in _SYSCTLS:
        path = Path("/proc/sys", name.replace(".", "/"))
        if os.access(path, os.R_OK) and path.read_text(encoding="ascii").strip() == forbidding:
            return f"allow user namespaces with `sudo sysctl -w {name}={allowing}`, or run this command with sudo"
    return "run this command with sudo; in a container, start the container with `--privileged`"


def _join_namespaces(pid: int, kinds: Sequence[str]) -> None:
    """Move this process into namespaces of another process, and keep the working directory."""
    try:
        directory = os.getcwd()
        for descriptor in [os.open(f"/proc/{pid}/ns/{kind}", os.O_RDONLY) for kind in kinds]:
            os.setns(descriptor)
            os.close(descriptor)
    except OSError as exc:
        raise EnvironmentFailure(
            f"cannot join the namespaces of the lab (process {pid}): {exc.strerror}; "
            "remove the lab with `weave lab down`, then create it again"
        ) from exc
    with suppress(OSError):  # the lab has its own /run, so a directory below /run does not exist there
        os.chdir(directory)


def _join_namespaces_and_fork(pid: int, keep: Callable[[], bool]) -> None:
    """Join all namespaces of a lab and fork, because only a child process can enter a PID namespace.

    Only the child returns. The parent waits for the child, and exits with the child's status.
    """
    _join_namespaces(pid, ("user", "net", "pid_for_children", "mnt"))
    sys.stdout.flush()
    sys.stderr.flush()
    if (child := os.fork()) == 0:
        _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        return
    for number in (signal.SIGINT, signal.SIGQUIT):  # the terminal sends these to the child, too
        signal.signal(number, signal.SIG_IGN)
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _: os.kill(child, received))
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    if not keep():
        _kill_unshare_process(pid)
    os._exit(status if status >= 0 else 128 - status)


def _kill_unshare_process(pid: int) -> None:
    """Kill the process that owns a lab's namespaces. The kernel then kills all other processes of the lab."""
    with suppress(ProcessLookupError):
        descriptor = pidfd.open_pidfd(pid)
        pidfd.send_signal(descriptor, signal.SIGKILL)
        select.select([descriptor], [], [], STOP_TIMEOUT_S)
        os.close(descriptor)


if __name__ == "__main__":
    try:
        add_sbin_to_path()
        enter_temporary_namespaces()
        os.execvp(sys.argv[1], sys.argv[1:])  # noqa: S606 - the user's command
    except (EnvironmentFailure, OSError) as failure:
        sys.exit(f"weave: {failure}")
