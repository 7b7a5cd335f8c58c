"""Routers and Docker on the underlay of `underlay.py`, installed and joined as in docs/home-and-vps.md."""

import json
import os
import re
import shlex
import signal
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from tests.lab.dockerd import Dockerd
from tests.lab.machines import kill_processes
from tests.lab.wan.underlay import SITE_OF, WanUnderlay
from tests.programs import PROJECT
from tests.scripts import read_script
from tests.system.properties.kernel_state import table_lines
from weave.api.report import MODE_SLEEVE, MODE_WIREGUARD
from weave.lab import kernel

GUIDE = PROJECT / "docs" / "home-and-vps.md"
HOSTS = ("vps", "home1", "home2", "office1")
DOCKER_HOSTS = ("vps", "home1", "office1")
DOCKER_VERSION = "28"
LIST_NETWORK_STATE = "ip -brief link; ip -brief address; ip route show table all; ip -4 rule; ip -6 rule"


def script(name: str, *arguments: object) -> str:
    """Return the shell command that runs a program of `tests/scripts/`."""
    return shlex.join([sys.executable, "-ISuc", read_script(name), *map(str, arguments)])


class Wan(WanUnderlay):
    """The underlay with a router on each of `HOSTS`, and Docker on each of `DOCKER_HOSTS`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        super().__init__(directory, stack)
        for name in (*HOSTS, "home-nas", "office-nas"):
            self.add_machine(name)
        self.docker: dict[str, Dockerd] = {}
        for host in DOCKER_HOSTS:
            (place := directory / f"{host}-docker").mkdir()
            self.docker[host] = Dockerd(self.lab, host, place, version=DOCKER_VERSION)
        stack.callback(self._stop_docker)
        self._start_hosts()
        self.wait_for_link_modes()

    def _start_hosts(self) -> None:
        def docker_option(host: str) -> str:
            return f"--docker={self.docker[host].socket if host in self.docker else 'off'}"

        self.succeed("vps", f"weave install --ipalloc-range 10.32.0.0/12 {docker_option('vps')}")
        self.succeed("vps", "systemctl restart weave")
        # A guest has one core. Concurrent starts would save no time, and each would spend the others' deadlines.
        for host in HOSTS[1:]:
            self.succeed(host, f"weave join vps.example.com {docker_option(host)}", self.succeed("vps", "weave invite"))
        for daemon in self.docker.values():
            daemon.start()
            daemon.add_image()

    def _stop_docker(self) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(Dockerd.close, self.docker.values()))

    def link_modes(self, host: str) -> dict[str, str]:
        """Return the mode of a host's link to each peer."""
        return {link["NickName"]: link["Mode"] for link in json.loads(self.succeed(host, "weave report"))["Links"]}

    def wait_for_link_modes(self) -> None:
        """Wait until all links use WireGuard, except those that cross both NATs."""
        for host in HOSTS:
            expected = {
                peer: MODE_SLEEVE if {SITE_OF[host], SITE_OF[peer]} == {"home", "office"} else MODE_WIREGUARD
                for peer in HOSTS
                if peer != host
            }
            self.until(partial(self.link_modes, host), expected.__eq__, f"the links of {host} are not {expected}")

    def restart_router(self, host: str) -> None:
        """Restart a router as systemd does: send SIGTERM, wait for the exit, and start it again."""
        self.kill_router(host, signal.SIGTERM)
        self.start_router(host)

    def kill_router(self, host: str, signal_number: signal.Signals = signal.SIGKILL) -> None:
        """Send a signal to a router, and wait for its exit."""
        with socket.socket(socket.AF_UNIX) as api:
            api.connect(f"/proc/{self._pids[host]}/root/run/weave/weave.sock")
            pid = api.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
        os.kill(pid, signal_number)
        self.until(lambda: pid in kernel.pids_in(self.netns(host)), False.__eq__, f"the router of {host} does not exit")

    def start_router(self, host: str) -> None:
        """Start a router that has exited."""
        self.succeed(host, "rm -f /run/weave/weave.sock && systemctl restart weave")

    def cut_power(self, host: str) -> None:
        """Switch a host without Docker off for the rest of the lab."""
        kernel.unplug_host(self._switch_of(host), host)
        kill_processes(self.netns(host))

    def kernel_state(self, host: str) -> set[str]:
        """Return a host's nftables rules, links, addresses, routes and routing rules."""
        ruleset = self.succeed(host, "nft --stateless list ruleset")
        return {*table_lines(ruleset), *self.succeed(host, LIST_NETWORK_STATE).splitlines()}

    @staticmethod
    def documented_commands(heading: str) -> list[tuple[str, str]]:
        """Return the host and the command of each line `host$ command` in a section of the guide."""
        section = GUIDE.read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
        commands = re.findall(r"(?m)^ +(\w+)\$ +(.+)$", section)
        assert commands, f"{GUIDE.name} has no commands under {heading!r}"
        return commands
