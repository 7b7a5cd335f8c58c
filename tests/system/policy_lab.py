"""A lab whose policy controllers a test starts and stops one by one."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from tests.lab.forking import ForkingLab
from weave.api.client import Client
from weave.lab import probes
from weave.lab.controllers import npc_log_file
from weave.lab.state import lab_directory

DEADLINE_S = 60.0
"""For anything that must happen. A busy machine takes many times longer than an idle one."""
_NPC = (sys.executable, "-m", "weave.npc")


class PolicyLab(ForkingLab):
    """Owns the `weave-npc` processes. All of them read `policy_dir`."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.policy_dir = lab_directory(name) / "policies"
        self._controllers: dict[str, subprocess.Popen[bytes]] = {}

    def start_npc(self, host: str) -> None:
        """Start `weave-npc`, without waiting for it."""
        command, environment = self.command(host, [*_NPC, "--policy-dir", str(self.policy_dir)])
        with npc_log_file(self, host).open("ab") as log:
            self._controllers[host] = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )

    def wait_for_npc(self, host: str) -> None:
        probes.wait_for(
            lambda: Client(self.npc_socket(host)).request_json("GET", "policy", "status"),
            lambda status: isinstance(status, dict) and status["ready"],
            f"weave-npc on {host} was not ready",
            DEADLINE_S,
        )

    def stop_npc(self, host: str, number: signal.Signals) -> None:
        controller = self._controllers.pop(host)
        controller.send_signal(number)
        controller.wait(DEADLINE_S)

    @contextmanager
    def npc_paused(self, machine: str) -> Iterator[None]:
        """Suspend `weave-npc` while the block runs, if the machine has one."""
        with ExitStack() as stack:
            if controller := self._controllers.get(machine):
                controller.send_signal(signal.SIGSTOP)
                stack.callback(controller.send_signal, signal.SIGCONT)
            yield

    def remove_npc(self, host: str) -> None:
        """Stop using `weave-npc`, as the reference describes."""
        self.stop_npc(host, signal.SIGTERM)
        probes.run(self, host, *_NPC, "--wipe", timeout=DEADLINE_S)

    def kill_controllers(self) -> None:
        for host in list(self._controllers):
            self.stop_npc(host, signal.SIGKILL)
