"""Start a lab's routers, and attach its containers, by forking a process that has already imported weave's modules.

Imports take most of the CPU time of a router's start, and of a command. A forked process runs the same `main` in the
same namespaces, with the same arguments and environment. Only /proc/PID/cmdline and /proc/PID/environ are those of the
fork server. The commands that a test checks run in a new interpreter, and so does everything in `tests/lab/sandbox/`.
"""

import atexit
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import closing
from functools import cache
from tempfile import TemporaryFile
from typing import IO, Any

from tests.programs import PROJECT
from weave.cli.app import COMMANDS
from weave.lab.lab import Lab
from weave.lab.names import namespace

SERVER = PROJECT / "tests/scripts/processes/fork_server.py"
LAB_COMMANDS = ("attach", "detach")
"""The commands with which a lab creates and removes a container."""
ROUTER_MODULES = ("weave.router.__main__", "weave.router.router")
CLI_MODULES = ("weave.cli", "weave.cli.app", *(f"weave.cli.{COMMANDS[name][0]}" for name in LAB_COMMANDS))
FORK_DEADLINE_S = 60.0
"""The first request waits for the server's imports."""


class ForkedProcess:
    """A process that a fork server has started in a network namespace."""

    def __init__(
        self,
        modules: tuple[str, ...],
        netns: str,
        argv: Sequence[str],
        environment: Mapping[str, str],
        outputs: tuple[IO[Any], IO[Any]],
    ) -> None:
        self._argv = [os.fspath(argument) for argument in argv]
        request = json.dumps({"netns": netns, "argv": self._argv, "environment": dict(environment)})
        self._socket, remote = socket.socketpair(type=socket.SOCK_SEQPACKET)
        with remote:
            socket.send_fds(_fork_server(modules), [request.encode()], [file.fileno() for file in (remote, *outputs)])
        self.pid = self._receive_number(FORK_DEADLINE_S)

    def wait(self, timeout: float) -> int:
        """Return the return code. After the timeout, kill the process and raise, as `subprocess.run` does."""
        try:
            return self._receive_number(timeout)
        except TimeoutError:
            os.kill(self.pid, signal.SIGKILL)
            raise subprocess.TimeoutExpired(self._argv, timeout) from None

    def close(self) -> None:
        """Close the connection to the fork server. The process keeps running."""
        self._socket.close()

    def _receive_number(self, timeout: float) -> int:
        self._socket.settimeout(timeout)
        reply = self._socket.recv(32)
        assert reply, "the fork server has exited; see its stderr"
        return int(reply)


class ForkingLab(Lab):
    """A lab that forks its routers, and the commands that create and remove its containers."""

    def execute(self, place: str, *words: str, timeout: float = 30.0) -> subprocess.CompletedProcess[str]:
        interpreter, arguments = words[:3], words[3:]
        if interpreter != (sys.executable, "-m", "weave") or arguments[0] not in LAB_COMMANDS or not _can_fork():
            return super().execute(place, *words, timeout=timeout)
        _, environment = self.command(place, words)
        netns = namespace(self.name, place)
        with TemporaryFile("a+") as stdout, TemporaryFile("a+") as stderr:
            with closing(
                ForkedProcess(CLI_MODULES, netns, ["weave", *arguments], environment, (stdout, stderr))
            ) as process:
                returncode = process.wait(timeout)
            stdout.seek(0)
            stderr.seek(0)
            return subprocess.CompletedProcess(words, returncode, stdout.read(), stderr.read())

    def _spawn_router(
        self, netns: str, arguments: Sequence[str], environment: Mapping[str, str], log: IO[bytes]
    ) -> int:
        if not _can_fork():
            return super()._spawn_router(netns, arguments, environment, log)
        with closing(
            ForkedProcess(ROUTER_MODULES, netns, ["weave-router", *arguments], environment, (log, log))
        ) as process:
            return process.pid


def _can_fork() -> bool:
    """Return whether a new interpreter would import the same code as the fork server.

    Tests select another release by the working directory. Coverage and time dilation are loaded through PYTHONPATH.
    """
    return PROJECT.samefile(".") and "PYTHONPATH" not in os.environ


@cache
def _fork_server(modules: tuple[str, ...]) -> socket.socket:
    """Start a fork server that runs until this process exits, and return the socket for its requests."""
    requests, remote = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with remote:
        server = subprocess.Popen(
            [sys.executable, "-P", SERVER, str(remote.fileno()), *modules],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=[remote.fileno()],
        )
    atexit.register(_stop, server, requests)
    return requests


def _stop(server: subprocess.Popen[bytes], requests: socket.socket) -> None:
    requests.close()
    server.kill()
    server.wait()
