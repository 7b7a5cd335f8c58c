"""A VPS behind 1:1 NAT, and two sites behind NAT with the same LAN range.

home1    192.168.1.2  ─┐                           vps 172.31.0.10
home2    192.168.1.3  ─┼─ NAT .101 ─┐                  │
home-nas 192.168.1.20 ─┘            │              1:1 NAT .1
                                    ├─ 198.51.100.0/24 ┴─ internet .53
office1    192.168.1.2  ─┬ NAT .102 ┘
office-nas 192.168.1.20 ─┘

Each site's uplink has an MTU of 1492, clamps the MSS, and adds 40 ms to a round trip. The devices and `internet` run no
weave. The routers are installed and joined as in docs/home-and-vps.md.
"""

import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import TypeVar

from tests.lab.dockerd import Dockerd
from tests.lab.machines import CONVERGE_S, Machines, kill_processes
from tests.programs import PROJECT
from tests.scripts import read_script
from tests.system.properties.kernel_state import table_lines
from weave.errors import EnvironmentFailure
from weave.lab import kernel, probes
from weave.lab.names import namespace, underlay_mac

T = TypeVar("T")

GUIDE = PROJECT / "docs" / "home-and-vps.md"
HOSTS = ("vps", "home1", "home2", "office1")
DOCKER_HOSTS = ("vps", "home1", "office1")
VPS_PUBLIC_IP = "198.51.100.1"
VPS_PRIVATE_IP = "172.31.0.10"
INTERNET_IP = "198.51.100.53"
SITE_PUBLIC_IPS = {"home": "198.51.100.101", "office": "198.51.100.102"}
LAN_GATEWAY_IP = "192.168.1.1"
NAS_IP = "192.168.1.20"
LAN_MACHINES = {
    "home": {"home1": "192.168.1.2", "home2": "192.168.1.3", "home-nas": NAS_IP},
    "office": {"office1": "192.168.1.2", "office-nas": NAS_IP},
}
UPLINK_MTU = 1492
ONE_WAY_DELAY_S = 0.02
ETC_HOSTS = f"127.0.0.1 localhost\n{VPS_PUBLIC_IP} vps.example.com"
SITE_GATEWAY = f"""table ip gateway {{
  chain postrouting {{ type nat hook postrouting priority 100; oifname "eth0" masquerade; }}
  chain input {{ type filter hook input priority 0; iifname "eth0" ct state {{ new, invalid }} drop; }}
  chain forward {{ type filter hook forward priority 0; ct state invalid drop
    tcp flags syn tcp option maxseg size > {UPLINK_MTU - 40} tcp option maxseg size set {UPLINK_MTU - 40}
  }}
}}"""
CLOUD_GATEWAY = f"""table ip gateway {{
  chain prerouting {{ type nat hook prerouting priority -100; iifname "eth0" dnat to {VPS_PRIVATE_IP}; }}
  chain postrouting {{ type nat hook postrouting priority 100; oifname "eth0" snat to {VPS_PUBLIC_IP}; }}
}}"""
LIST_NETWORK_STATE = "ip -brief link; ip -brief address; ip route show table all; ip -4 rule; ip -6 rule"


class Wan(Machines):
    """The machines of the drawing, with a router on each of `HOSTS`, and Docker on each of `DOCKER_HOSTS`."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        lab = f"wan{os.getpid()}"
        super().__init__(namespace(lab), directory, stack, ETC_HOSTS)
        self._switches: dict[str, str] = {}
        self._build_underlay()
        self.docker: dict[str, Dockerd] = {}
        for host in DOCKER_HOSTS:
            (place := directory / f"{host}-docker").mkdir()
            self.docker[host] = Dockerd(lab, host, place)
        stack.callback(self._stop_docker)
        self._start_hosts()

    def _build_underlay(self) -> None:
        backbone = self._namespace("backbone", is_switch=True)
        self._add_host("internet", backbone, INTERNET_IP)
        cloud = self._namespace("cloud", is_switch=True)
        kernel.plug(backbone, cloud, port="cloud", mac=underlay_mac(100), address=f"{VPS_PUBLIC_IP}/24")
        self._build_lan(cloud, "172.31.0.1", CLOUD_GATEWAY, {"vps": VPS_PRIVATE_IP})
        for site, machines in LAN_MACHINES.items():
            gateway = self._namespace(site, is_switch=True)
            self._add_uplink(site, backbone, gateway)
            self._build_lan(gateway, LAN_GATEWAY_IP, SITE_GATEWAY, machines)
        kernel.run("ip", "-n", backbone, "link", "set", kernel.BRIDGE, "mtu", "1500")

    def _add_uplink(self, site: str, backbone: str, gateway: str) -> None:
        script = (sys.executable, "-ISc", read_script("packets/delay_line"), site, "eth0", str(ONE_WAY_DELAY_S))
        line = self._stack.enter_context(subprocess.Popen(kernel.inside(backbone, *script), stdout=subprocess.PIPE))
        self._stack.callback(line.kill)
        assert line.stdout is not None
        assert line.stdout.readline() == b"ready\n"
        settings = ("mtu", str(UPLINK_MTU), "txqueuelen", "5000", "up")
        kernel.run("ip", "-n", backbone, "link", "set", site, "master", kernel.BRIDGE, *settings)
        kernel.run("ip", "-n", backbone, "link", "set", "eth0", "netns", gateway)
        kernel.run("ip", "-n", gateway, "link", "set", "eth0", *settings)
        kernel.add_address(gateway, "eth0", f"{SITE_PUBLIC_IPS[site]}/24")

    def _build_lan(self, gateway: str, gateway_ip: str, ruleset: str, machines: dict[str, str]) -> None:
        kernel.add_address(gateway, kernel.BRIDGE, f"{gateway_ip}/24")
        kernel.run(*kernel.inside(gateway, "sysctl", "-w", "net.ipv4.ip_forward=1"))
        kernel.run(*kernel.inside(gateway, "sysctl", "-ew", "net.bridge.bridge-nf-call-iptables=0"))
        kernel.run(*kernel.inside(gateway, "nft", "-f", "-"), stdin=ruleset)
        for name, address in machines.items():
            self._add_host(name, gateway, address)
            self.succeed(name, f"ip route add default via {gateway_ip}")
            self._switches[name] = gateway

    def _start_hosts(self) -> None:
        def docker_option(host: str) -> str:
            return f"--docker={self.docker[host].socket if host in self.docker else 'off'}"

        def start(host: str) -> None:
            if host != "vps":
                self.succeed(host, f"weave join vps.example.com {docker_option(host)}", tokens[host])
            if host in self.docker:
                self.docker[host].start()
                self.docker[host].add_image()

        self.succeed("vps", f"weave install --ipalloc-range 10.32.0.0/12 {docker_option('vps')}")
        self.succeed("vps", "systemctl restart weave")
        tokens = {host: self.succeed("vps", "weave invite") for host in HOSTS[1:]}
        with ThreadPoolExecutor() as pool:
            list(pool.map(start, HOSTS))

    def _stop_docker(self) -> None:
        with ThreadPoolExecutor() as pool:
            list(pool.map(Dockerd.close, self.docker.values()))

    def until(self, poll: Callable[[], T], holds: Callable[[T], object], otherwise: str) -> T:
        """Poll until the result meets a condition, and return that result. A failure shows the last result."""
        try:
            return probes.wait_for(poll, lambda result: bool(holds(result)), otherwise, CONVERGE_S)
        except EnvironmentFailure as exc:
            exc.add_note(f"last result: {poll()}")
            raise

    def restart_router(self, host: str) -> None:
        """Restart a router as systemd does: send SIGTERM, wait for the exit, and start it again."""
        with socket.socket(socket.AF_UNIX) as api:
            api.connect(f"/proc/{self._pids[host]}/root/run/weave/weave.sock")
            pid = api.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED)
        os.kill(pid, signal.SIGTERM)
        self.until(lambda: pid in kernel.pids_in(self.netns(host)), False.__eq__, f"the router of {host} does not exit")
        self.succeed(host, "rm -f /run/weave/weave.sock && systemctl restart weave")

    @contextmanager
    def unplugged(self, host: str) -> Iterator[None]:
        """Disconnect a machine from its LAN while the block runs. Its NIC keeps the carrier."""
        kernel.run("ip", "-n", self._switches[host], "link", "set", host, "nomaster")
        try:
            yield
        finally:
            kernel.run("ip", "-n", self._switches[host], "link", "set", host, "master", kernel.BRIDGE)

    def cut_power(self, host: str) -> None:
        """Switch a host without Docker off for the rest of the lab."""
        kernel.unplug_host(self._switches[host], host)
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
