"""Start, query and remove this host's `weave-npc` process.

A router that runs as the systemd service starts the unit `weave-npc.service`, which has the capabilities that the HTTP
proxy needs. Any other router starts a process in its own session, which outlasts the router.
"""

import os
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from weave.api.client import Client
from weave.config.settings import Settings
from weave.defaults import NPC_SOCKET_NAME, NPC_UNIT
from weave.errors import EnvironmentFailure, WeaveError
from weave.system.commands import first_line, run_program
from weave.system.linux.sockets import is_socket_listening
from weave.system.router_command import SERVICE, start_command

QUERY_TIMEOUT_S = 2.0
REMOVAL_TIMEOUT_S = 30.0
_NOT_INHERITED = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID", "WEAVE_PASSWORD")


def started_marker_path(settings: Settings) -> Path:
    """Return the file that exists from the router's first start of `weave-npc` until its removal."""
    return Path(f"{settings.database_path}.policy-npc")


class NpcProcess:
    """Controls `weave-npc`."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._socket = settings.socket.with_name(NPC_SOCKET_NAME)
        self._child: trio.Process | None = None
        self._exit_error = ""

    def is_running(self) -> bool:
        """Return whether a `weave-npc` process listens on its socket, whichever program has started the process."""
        return is_socket_listening(self._socket)

    async def ensure_running(self) -> None:
        """Start `weave-npc` unless it runs; raise `EnvironmentFailure` until a failed start has been repaired."""
        status = None if self._child is None else self._child.poll()
        if status is not None:
            self._child = None
        if self.is_running():
            self._exit_error = ""
            return
        if status is not None and status > 0:
            self._exit_error = f"weave-npc exited with status {status}; `weave logs` shows the reason"
        if self._child is None:
            await (self._start_unit() if self._is_router_a_service else self._spawn())
        if self._exit_error:
            raise EnvironmentFailure(self._exit_error)

    async def abort_start(self) -> None:
        """End a child process that does not listen yet. `weave-npc --wipe` ends a process that listens."""
        if self._child is not None and not self.is_running():
            self._child.kill()
            await self._child.wait()

    async def remove(self) -> None:
        """Stop `weave-npc` and remove its rules, unless the operator has started or enabled it."""
        await self.abort_start()
        command = ["env", f"WEAVE_STATE_DIR={self._settings.state_dir}", *self._command, "--wipe"]
        done = await run_program(command, b"", None, "reinstall weave", REMOVAL_TIMEOUT_S)
        if done.returncode:
            raise EnvironmentFailure(f"cannot remove the policy rules: {first_line(done.stderr)}")
        if self._child is not None:
            self._child.poll()  # reaps the process

    async def query(self, path: str, body: Mapping[str, object] | None = None) -> Mapping[str, object] | None:
        """Return the response to `GET /policy/PATH`, or to a POST of `body`; None if `weave-npc` does not respond."""
        method = "GET" if body is None else "POST"
        request = partial(
            Client(self._socket).request_json, method, "policy", path, body=body, timeout_s=QUERY_TIMEOUT_S
        )
        with suppress(WeaveError):
            response = await trio.to_thread.run_sync(request)
            return response if isinstance(response, dict) else None
        return None

    @property
    def _is_router_a_service(self) -> bool:
        return "NOTIFY_SOCKET" in os.environ and start_command(str(self._settings.socket)) == SERVICE

    @property
    def _command(self) -> list[str]:
        settings = self._settings
        sockets = [f"--socket={settings.socket}", f"--status-socket={self._socket}"]
        return [sys.executable, "-P", "-m", "weave.npc", "--managed", f"--bridge={settings.bridge}", *sockets]

    async def _start_unit(self) -> None:
        # In the default job mode, this start would cancel a queued stop of the unit, or of the router that it wants.
        command = ["systemctl", "start", "--no-block", "--job-mode=fail", NPC_UNIT]
        done = await run_program(command, b"", None, "check the PATH")
        if done.returncode:
            raise EnvironmentFailure(f"cannot start {NPC_UNIT}: {first_line(done.stderr)}")

    async def _spawn(self) -> None:
        environment = {name: value for name, value in os.environ.items() if name not in _NOT_INHERITED}
        try:
            self._child = await trio.lowlevel.open_process(
                [*self._command, *os.environ.get("WEAVE_NPC_OPTIONS", "").split()],
                stdin=subprocess.DEVNULL,
                env={**environment, "WEAVE_STATE_DIR": str(self._settings.state_dir)},
                start_new_session=True,
            )
        except OSError as exc:
            raise EnvironmentFailure(f"cannot start weave-npc: {exc.strerror}") from exc
