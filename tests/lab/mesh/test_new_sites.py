"""A relay and two new sites behind NAT join with exactly the commands of docs/clusters.md.

home1 192.168.1.2 ─┬─ NAT ─── relay 198.51.100.1 ─── NAT ─┬─ office1 192.168.1.2
home2 192.168.1.3 ─┘                                      └─ office2 192.168.1.3

Each host has its own /etc, /run and /usr/local, and a stand-in for `systemctl`.
"""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.lab.world import LAB, Box
from weave.lab import kernel, probes
from weave.lab.names import underlay_mac

pytestmark = [*LAB, pytest.mark.compat]
HOST_FILES = Path(__file__).with_name("new_sites")
GUIDE = Path(__file__).parents[3] / "docs" / "clusters.md"
MAX_COMMANDS = 9
CONVERGE_S = 90.0
GATEWAYS = {"home": 101, "office": 102}
MASQUERADE = """table ip nat {
  chain postrouting { type nat hook postrouting priority 100; oifname "eth0" masquerade; }
  chain input { type filter hook input priority 0; iifname "eth0" ct state new drop; }
}"""
ETC_HOSTS = "127.0.0.1 localhost\n198.51.100.1 relay.example.com\n192.168.1.2 home1 office1"


class Sites:
    """The hosts of the drawing, without weave, and one empty container for each site."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory = directory
        self._stack = stack
        self._pids: dict[str, int] = {}
        self.containers = {site: Box(self._namespace(f"{site}-container")) for site in GATEWAYS}
        internet = self._namespace("internet", is_switch=True)
        self._add_host("relay", internet, "198.51.100.1")
        for site, number in GATEWAYS.items():
            gateway = self._namespace(site, is_switch=True)
            kernel.plug(internet, gateway, port=site, mac=underlay_mac(number), address=f"198.51.100.{number}/24")
            kernel.add_address(gateway, "br0", "192.168.1.1/24")
            kernel.run(*kernel.inside(gateway, "sysctl", "-w", "net.ipv4.ip_forward=1"))
            kernel.run(*kernel.inside(gateway, "nft", "-f", "-"), stdin=MASQUERADE)
            for index in (1, 2):
                self._add_host(f"{site}{index}", gateway, f"192.168.1.{index + 1}")
                self.succeed(f"{site}{index}", "ip route add default via 192.168.1.1")

    def _namespace(self, name: str, *, is_switch: bool = False) -> str:
        netns = f"weavesites{os.getpid()}-{name}"
        (kernel.add_switch if is_switch else kernel.add_namespace)(netns)
        self._stack.callback(_remove, netns)
        return netns

    def _add_host(self, name: str, switch: str, address: str) -> None:
        netns = self._namespace(name)
        kernel.plug(switch, netns, port=name, mac=underlay_mac(len(self._pids) + 1), address=f"{address}/24")
        (files := self._directory / name).mkdir()
        command = kernel.inside(netns, "unshare", "-m", "-u", str(HOST_FILES / "host.sh"), str(files), name, ETC_HOSTS)
        process = self._stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        self._stack.callback(process.kill)
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        self._pids[name] = process.pid

    def run(self, host: str, command: str, stdin: str = "") -> "subprocess.CompletedProcess[str]":
        """Run a shell command as root on a host."""
        return subprocess.run(
            ["nsenter", "-m", "-u", "-n", "-t", str(self._pids[host]), "sh", "-c", command],
            env={
                **os.environ,
                "PATH": f"{HOST_FILES}:{Path(sys.executable).parent}:{os.environ['PATH']}",
                "WEAVE_STATE_DIR": str(self._directory / host / "state"),
            },
            input=stdin,
            capture_output=True,
            text=True,
            timeout=CONVERGE_S,
            check=False,
        )

    def succeed(self, host: str, command: str, stdin: str = "") -> str:
        """Run a command that must succeed, and return its output."""
        done = self.run(host, command, stdin)
        assert done.returncode == 0, f"{host}$ {command}: {done.stderr}"
        return done.stdout


def _remove(netns: str) -> None:
    for pid in kernel.pids_in(netns):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    kernel.delete_namespace(netns)


@pytest.fixture
def sites(tmp_path: Path) -> Iterator[Sites]:
    with ExitStack() as stack:
        yield Sites(tmp_path, stack)


def documented_commands() -> list[tuple[str, str]]:
    section = GUIDE.read_text().partition("\n## Join new sites\n")[2].partition("\n## ")[0]
    return re.findall(r"(?m)^    (\w+)\$ +(.+)$", section)


def assert_a_lan_in_the_network_range_is_refused(sites: Sites, host: str, command: str, token: str) -> None:
    sites.succeed(host, "ip address add 10.50.1.2/24 dev eth0")
    assert "--network-range 10.32.0.0/11 contains 10.50.1.2" in sites.run(host, command, token).stderr
    sites.succeed(host, "test ! -e /etc/weave && ip address del 10.50.1.2/24 dev eth0")


def test_the_documented_commands_join_two_new_sites_through_a_relay(sites: Sites) -> None:
    commands = documented_commands()
    assert len(commands) <= MAX_COMMANDS
    output = ""
    for host, command in commands:
        if host.startswith("office") and "join" in command:  # the refusal must not use up the token
            assert_a_lan_in_the_network_range_is_refused(sites, host, command, output)
        output = sites.succeed(host, command, stdin=output)

    probes.wait_for(
        lambda: [
            (row["Name"], *row["Ranges"], row["ReachableHosts"])
            for row in json.loads(sites.succeed("home2", "weave cluster ls --json"))
        ],
        lambda rows: rows == [("home", "10.48.0.0/16", 2), ("hub", 1), ("office", "10.49.0.0/16", 2)],
        "the sites have not joined",
        CONVERGE_S,
    )
    for site, container in sites.containers.items():
        sites.succeed(f"{site}2", f"weave attach --fqdn db.weave.local {container.path}")
    ping = f'nsenter --net={sites.containers["home"].path} ping -c 1 -W 1 "$(weave dns-lookup db.office)"'
    probes.wait_for(lambda: sites.run("home2", ping).returncode == 0, bool, "home does not reach office", CONVERGE_S)
    assert sites.run("relay", "weave check").returncode == 0
