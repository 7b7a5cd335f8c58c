"""Machines in network namespaces, on which tests install weave as an operator does.

Each machine has its own /etc, /run and /usr/local, and a stand-in for `systemctl`.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from weave.lab import kernel
from weave.lab.names import underlay_mac

HOST_FILES = Path(__file__).with_name("site_files")
CONVERGE_S = 90.0
LOG_SHOWN_CHARACTERS = 6000


class Machines:
    """Owns the namespaces of a lab, whose names start with `prefix`. `stack` removes them."""

    def __init__(self, prefix: str, directory: Path, stack: ExitStack, etc_hosts: str) -> None:
        self._prefix = prefix
        self._directory = directory
        self._stack = stack
        self._etc_hosts = etc_hosts
        self._pids: dict[str, int] = {}

    def netns(self, name: str) -> str:
        """Return the network namespace of a machine or a switch."""
        return self._prefix + name

    def _namespace(self, name: str, *, is_switch: bool = False) -> str:
        netns = self.netns(name)
        (kernel.add_underlay_switch if is_switch else kernel.add_namespace)(netns)
        self._stack.callback(kernel.delete_namespace, netns)
        self._stack.callback(kill_processes, netns)
        return netns

    def _add_host(self, name: str, switch: str, address: str) -> None:
        netns = self._namespace(name)
        kernel.plug(switch, netns, port=name, mac=underlay_mac(len(self._pids) + 1), address=f"{address}/24")
        (files := self._directory / name).mkdir()
        script = (str(HOST_FILES / "host.sh"), str(files), name, self._etc_hosts)
        command = kernel.inside(netns, "unshare", "-m", "-u", *script)
        process = self._stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        self._stack.callback(process.kill)
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        self._pids[name] = process.pid

    def argv(self, host: str, command: str) -> list[str]:
        """Return the arguments that run a shell command on a machine."""
        return ["nsenter", "-m", "-u", "-n", "-t", str(self._pids[host]), "sh", "-c", command]

    def _environment(self, host: str) -> dict[str, str]:
        return {
            **os.environ,
            "PATH": f"{HOST_FILES}:{Path(sys.executable).parent}:{os.environ['PATH']}",
            "WEAVE_STATE_DIR": str(self._directory / host / "state"),
        }

    def run(self, host: str, command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a shell command as root on a host."""
        return subprocess.run(
            self.argv(host, command),
            env=self._environment(host),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=CONVERGE_S,
            check=False,
        )

    def succeed(self, host: str, command: str, stdin: str = "") -> str:
        """Run a command that must succeed, and return its output."""
        done = self.run(host, command, stdin)
        assert done.returncode == 0, f"{host}$ {command}: {done.stdout}{done.stderr}\n{self.log(host)}"
        return done.stdout

    @contextmanager
    def running(self, host: str, command: str) -> Iterator[subprocess.Popen[str]]:
        """Run a shell command while the block runs, with pipes for its input and its output."""
        with subprocess.Popen(
            self.argv(host, command),
            env=self._environment(host),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                yield process
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    def log(self, host: str) -> str:
        """Return the end of the log of a host's router."""
        return self.run(host, f"tail -c {LOG_SHOWN_CHARACTERS} $WEAVE_STATE_DIR/router.log").stdout


def kill_processes(netns: str) -> None:
    """Kill the processes in one of the lab's namespaces."""
    for pid in kernel.pids_in(netns):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
