"""Keep one `weave-npc` on a host without Kubernetes, whether the router, systemd or the operator starts it.

The running process holds a lock on the directory of its socket. A process that the router has started (`--managed`)
yields to any other process, because the operator may want other options, or `--wipe`.
"""

import fcntl
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from enum import StrEnum
from functools import partial
from pathlib import Path

import trio

from weave.api.client import Client
from weave.defaults import NPC_UNIT
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.system.commands import run_program
from weave.system.linux.sockets import is_socket_listening

TAKEOVER_TIMEOUT_S = 30.0
LOCK_POLL_S = 0.02
QUERY_TIMEOUT_S = 10.0


class Starter(StrEnum):
    """The program that has started a `weave-npc` process."""

    ROUTER = "router"
    SYSTEMD = "systemd"
    OPERATOR = "operator"


class AlreadyRunningError(LocalError):
    """Another `weave-npc` runs on this host, and does not yield."""

    def __init__(self, status_socket: Path) -> None:
        super().__init__(
            f"another weave-npc runs on this host (it listens on {status_socket}). To restart it, run "
            "`systemctl restart weave-npc`, or stop that process first"
        )


async def is_enabled_by_operator(starter: Starter | None) -> bool:
    """Return whether the operator has started a `weave-npc` process, or has enabled its systemd unit."""
    if starter is Starter.SYSTEMD:
        return not (await run_program(["systemctl", "is-enabled", NPC_UNIT], b"", None, "check the PATH")).returncode
    return starter is Starter.OPERATOR


async def find_starter(status_socket: Path) -> Starter | None:
    """Return the starter of the running `weave-npc`; None if none listens."""
    request = partial(Client(status_socket).request_json, "GET", "policy", "status", timeout_s=QUERY_TIMEOUT_S)
    try:
        status = await trio.to_thread.run_sync(request)
    except WeaveError:
        return Starter.OPERATOR if is_socket_listening(status_socket) else None
    name = status.get("started_by") if isinstance(status, dict) else None
    return next((starter for starter in Starter if starter == name), Starter.OPERATOR)


@asynccontextmanager
async def exclusive_instance(status_socket: Path, *, may_take_over: bool) -> AsyncIterator[None]:
    """Be this host's only `weave-npc` during the block; raise `AlreadyRunningError` if another one stays."""
    try:
        status_socket.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        descriptor = os.open(status_socket.parent, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot open {status_socket.parent}: {exc.strerror}") from exc
    try:
        deadline = trio.current_time() + TAKEOVER_TIMEOUT_S
        is_stopping = False
        while not _try_lock(descriptor) or is_socket_listening(status_socket):
            if not may_take_over or trio.current_time() > deadline:
                raise AlreadyRunningError(status_socket)
            is_stopping = is_stopping or await _stop_managed_process(status_socket)
            await trio.sleep(LOCK_POLL_S)
        yield
    finally:
        os.close(descriptor)


def _try_lock(descriptor: int) -> bool:
    with suppress(BlockingIOError):
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        return True
    return False


async def _stop_managed_process(status_socket: Path) -> bool:
    """Ask the router's process to exit; return False if no process listens yet."""
    starter = await find_starter(status_socket)
    if starter is None:
        return False
    with suppress(WeaveError, ProcessLookupError):  # the process has exited by itself
        pid = Client(status_socket).server_pid()  # 0 in another PID namespace
        if starter is Starter.ROUTER and pid:
            os.kill(pid, signal.SIGTERM)
            return True
    if is_socket_listening(status_socket):
        raise AlreadyRunningError(status_socket)
    return False
