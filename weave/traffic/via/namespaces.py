"""Create, find and delete the network namespaces of forwarders, which must outlive the router.

A bind mount would end with the router's mount namespace. So a `sleep` process keeps each namespace open as a file
descriptor. The process itself stays in the host's network namespace, and has the forwarder's ID in its environment.
The namespace, and with it the veth pair, ends with the process.
"""

import os
import signal
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure
from weave.net.host.namespace import OWN, new_namespace
from weave.system.commands import PROGRAM_DEADLINE_S
from weave.system.linux.procfs import list_pids, read_process_file

DESCRIPTOR = 3
SCRIPT = f"command -v sleep > /dev/null && exec {DESCRIPTOR}<&0 && {{ sleep 2147483647 > /dev/null 2>&1 & echo $!; }}"
"""The shell exits at once, so that the process is no child of the router."""
VARIABLE = "WEAVE_FORWARDER"


async def create_namespace(bridge: str, container: str) -> Path:
    """Create the empty network namespace of a forwarder, and return its path."""
    environment = {"PATH": os.environ.get("PATH", os.defpath), VARIABLE: f"{bridge} {container}"}
    descriptor = new_namespace()
    try:
        with trio.fail_after(PROGRAM_DEADLINE_S):
            shell = await trio.run_process(
                ["sh", "-c", SCRIPT],
                stdin=descriptor,
                capture_stdout=True,
                check=False,
                env=environment,
                cwd="/",
                start_new_session=True,
            )
    except OSError as exc:
        raise EnvironmentFailure(f"cannot run sh: {exc.strerror}") from exc
    finally:
        os.close(descriptor)
    if shell.returncode:
        raise EnvironmentFailure("cannot run sleep; install coreutils")
    return Path(_netns_path(int(shell.stdout)))


def find_namespace(bridge: str, container: str) -> Path | None:
    """Return the path of a forwarder's network namespace; None if it does not exist."""
    return next((Path(_netns_path(pid)) for pid, owner in _list_processes(bridge) if owner == container), None)


def delete_namespaces(bridge: str, *, keep: Collection[str] = ()) -> None:
    """Delete the network namespaces of this host's forwarders, except those with the IDs in `keep`."""
    for pid, container in _list_processes(bridge):
        if container not in keep:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


def _netns_path(pid: int) -> str:
    return f"/proc/{pid}/fd/{DESCRIPTOR}"


def _list_processes(bridge: str) -> Iterator[tuple[int, str]]:
    """Yield the PID and the forwarder's ID of each process that keeps a namespace for this host and bridge."""
    prefix = f"{VARIABLE}={bridge} "
    for pid in list_pids():
        variables = []
        with suppress(OSError):  # the process has exited, or has no such descriptor
            if os.readlink(_netns_path(pid)).startswith("net:") and _is_local_process(Path(f"/proc/{pid}")):
                variables = read_process_file(pid, "environ").decode(errors="replace").split("\0")
        yield from ((pid, variable.removeprefix(prefix)) for variable in variables if variable.startswith(prefix))


def _is_local_process(directory: Path) -> bool:
    """Return whether a process has the router's user and namespaces. Any user can set the variable."""
    return (
        directory.stat().st_uid == os.geteuid()
        and (directory / "ns/net").samefile(OWN)
        and (directory / "ns/user").samefile("/proc/self/ns/user")
    )
