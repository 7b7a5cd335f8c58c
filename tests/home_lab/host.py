"""A host that boots Debian with systemd in namespaces, from a disk that outlasts a reboot."""

import os
import shutil
import subprocess
from pathlib import Path

from tests.programs import PROJECT
from weave.lab import kernel, probes

BASE = PROJECT / "build" / "home-lab"
"""The installed Debian that all disks start from."""
BOOT = Path(__file__).with_name("boot.sh")
CGROUPS = next(path for path in map(Path, ("/sys/fs/cgroup/unified", "/sys/fs/cgroup")) if path.exists())
ENVIRONMENT = ("PATH=/usr/sbin:/usr/bin", "HOME=/root", "LC_ALL=C.UTF-8", "DEBIAN_FRONTEND=noninteractive")
COMMAND_TIMEOUT_S = 300.0


class BootedHost:
    """Owns the disk and the processes of a host. The caller creates the network namespace before each boot."""

    def __init__(self, name: str, netns: str, disk: Path, shared: Path, nameserver: str) -> None:
        self.name = name
        self._netns = netns
        self._disk = disk
        self._boot_arguments = (BASE, disk, shared, name, nameserver)
        self._cgroup = CGROUPS / netns
        self._parent: subprocess.Popen[bytes] | None = None
        self._init_pid = 0

    @property
    def is_on(self) -> bool:
        """Whether the host has booted, and runs commands."""
        return bool(self._init_pid)

    def boot(self) -> None:
        """Boot the host, and wait until systemd has started all units."""
        self._cgroup.mkdir()
        enter_cgroup = ("sh", "-c", 'echo 0 > "$0/cgroup.procs"; exec "$@"', self._cgroup)
        namespaces = ("--mount", "--pid", "--fork", "--kill-child", "--cgroup", "--uts", "--ipc")
        command = ("nsenter", f"--net={kernel.NETNS_DIR / self._netns}", "unshare", *namespaces, BOOT)
        self._parent = subprocess.Popen([*enter_cgroup, *command, *self._boot_arguments], stdin=subprocess.DEVNULL)
        children = Path(f"/proc/{self._parent.pid}/task/{self._parent.pid}/children")
        pid = int(probes.wait_for(children.read_text, bool, f"{self.name} has no process 1", COMMAND_TIMEOUT_S))
        probes.wait_for(Path(f"/proc/{pid}/comm").read_text, "systemd\n".__eq__, f"{self.name} has no systemd", 30)
        self._init_pid = pid
        probes.wait_for(
            lambda: self.run("systemctl is-system-running --wait").stdout,
            lambda state: state.strip() in ("running", "degraded"),
            f"{self.name} does not finish booting",
            COMMAND_TIMEOUT_S,
        )

    def shut_down(self) -> None:
        """Stop all units, and power the host off."""
        self.run("systemctl poweroff")  # the command may be killed before it exits
        self._wait_until_off()

    def cut_power(self) -> None:
        """Kill all processes of the host at once. Nothing happens to a host that is off."""
        if self._parent is not None:
            self._parent.kill()  # `unshare --kill-child` takes process 1 along, and so the whole PID namespace
            self._wait_until_off()

    def _wait_until_off(self) -> None:
        assert self._parent is not None
        self._init_pid = 0
        self._parent.wait(COMMAND_TIMEOUT_S)
        self._parent = None
        events = self._cgroup / "cgroup.events"
        probes.wait_for(events.read_text, lambda text: "populated 0" in text, f"{self.name} still runs", 30)
        for directory, _, _ in os.walk(self._cgroup, topdown=False):
            os.rmdir(directory)

    def erase_disk(self) -> None:
        """Return a host that is off to a fresh Debian."""
        shutil.rmtree(self._disk)

    def argv(self, script: str) -> list[str]:
        """Return the command that runs a shell script in root's home directory."""
        namespaces = ("--mount", "--net", "--pid", "--uts", "--ipc", "--cgroup", "--root")
        shell = ("/usr/bin/env", "--chdir=/root", "-i", *ENVIRONMENT, "sh", "-ec", script)
        return ["nsenter", f"--target={self._init_pid}", *namespaces, *shell]

    def run(self, script: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run a shell script as root."""
        return subprocess.run(
            self.argv(script), input=stdin, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
        )

    def succeed(self, script: str, stdin: str = "") -> str:
        """Run a shell script that must succeed, and return its output."""
        done = self.run(script, stdin)
        assert done.returncode == 0, f"{self.name}# {script}\n{done.stdout}{done.stderr}"
        return done.stdout
