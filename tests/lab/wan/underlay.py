"""A VPS behind 1:1 NAT, and two sites behind NAT with the same LAN range.

home1    192.168.1.2  ─┐                           vps 172.31.0.10
home2    192.168.1.3  ─┼─ NAT .101 ─┐                  │
home-nas 192.168.1.20 ─┤            │              1:1 NAT .1
laptop   192.168.1.30 ─┘            ├─ 198.51.100.0/24 ┴─ internet .53
office1    192.168.1.2  ─┬ NAT .102 ┘
office-nas 192.168.1.20 ─┘

Each site's uplink has an MTU of 1492, clamps the MSS, and adds 40 ms to a round trip.
"""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from glob import glob
from pathlib import Path

from tests.lab.machines import CONVERGE_S, Machines
from tests.scripts import read_script
from weave.errors import EnvironmentFailure
from weave.lab import kernel, probes
from weave.lab.names import namespace, underlay_mac

VPS_PUBLIC_IP = "198.51.100.1"
VPS_PRIVATE_IP = "172.31.0.10"
INTERNET_IP = "198.51.100.53"
SITE_PUBLIC_IPS = {"home": "198.51.100.101", "office": "198.51.100.102"}
LAN_GATEWAY_IP = "192.168.1.1"
NAS_IP = "192.168.1.20"
GATEWAY_IPS = {"cloud": "172.31.0.1", "home": LAN_GATEWAY_IP, "office": LAN_GATEWAY_IP}
LAN_MACHINES = {
    "cloud": {"vps": VPS_PRIVATE_IP},
    "home": {"home1": "192.168.1.2", "home2": "192.168.1.3", "home-nas": NAS_IP, "laptop": "192.168.1.30"},
    "office": {"office1": "192.168.1.2", "office-nas": NAS_IP},
}
SITE_OF = {name: site for site, machines in LAN_MACHINES.items() for name in machines}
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
  chain prerouting {{ type nat hook prerouting priority -100
    iifname "eth0" fib daddr type local dnat to {VPS_PRIVATE_IP}
  }}
  chain postrouting {{ type nat hook postrouting priority 100; oifname "eth0" masquerade; }}
}}"""


class WanUnderlay(Machines):
    """The gateways of the drawing, and the machine `internet`. The caller adds the other machines."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self.lab = f"wan{os.getpid()}"
        super().__init__(namespace(self.lab), directory, stack, ETC_HOSTS)
        backbone = self._namespace("backbone", is_switch=True)
        self._add_host("internet", backbone, INTERNET_IP)
        cloud = self._add_gateway("cloud", CLOUD_GATEWAY)
        kernel.plug(backbone, cloud, port="cloud", mac=underlay_mac(100), address=f"{VPS_PUBLIC_IP}/24")
        for site in SITE_PUBLIC_IPS:
            self._add_uplink(site, backbone, self._add_gateway(site, SITE_GATEWAY))
        kernel.run("ip", "-n", backbone, "link", "set", kernel.BRIDGE, "mtu", "1500")

    def _add_gateway(self, site: str, ruleset: str) -> str:
        gateway = self._namespace(site, is_switch=True)
        kernel.add_address(gateway, kernel.BRIDGE, f"{GATEWAY_IPS[site]}/24")
        kernel.run(*kernel.inside(gateway, "sysctl", "-w", "net.ipv4.ip_forward=1"))
        kernel.run(*kernel.inside(gateway, "sysctl", "-ew", "net.bridge.bridge-nf-call-iptables=0"))
        kernel.run(*kernel.inside(gateway, "nft", "-f", "-"), stdin=ruleset)
        return gateway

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

    def _switch_of(self, name: str) -> str:
        return self.netns(SITE_OF[name])

    def _add_default_route(self, name: str) -> None:
        kernel.run("ip", "-n", self.netns(name), "route", "add", "default", "via", GATEWAY_IPS[SITE_OF[name]])

    def add_machine(self, name: str) -> None:
        """Add a machine of the drawing that runs the programs of the test machine."""
        self._add_host(name, self._switch_of(name), LAN_MACHINES[SITE_OF[name]][name])
        self._add_default_route(name)

    def connect(self, name: str) -> None:
        """Create only the network namespace of a machine of the drawing, for a host that boots by itself."""
        kernel.add_namespace(self.netns(name))
        mac, address = underlay_mac(200 + list(SITE_OF).index(name)), LAN_MACHINES[SITE_OF[name]][name]
        kernel.plug(self._switch_of(name), self.netns(name), port=name, mac=mac, address=f"{address}/24")
        self._add_default_route(name)

    def disconnect(self, name: str) -> None:
        """Undo `connect`, if it was done."""
        kernel.unplug_host(self._switch_of(name), name)
        if (kernel.NETNS_DIR / self.netns(name)).exists():
            kernel.delete_namespace(self.netns(name))

    def change_public_ip(self, site: str, address: str) -> None:
        """Give a site's gateway another public IP. Its NAT mappings end, as when a DSL line reconnects."""
        kernel.run("ip", "-n", self.netns(site), "-4", "address", "flush", "dev", "eth0")
        kernel.add_address(self.netns(site), "eth0", f"{address}/24")

    def until[T](self, poll: Callable[[], T], holds: Callable[[T], object], otherwise: str) -> T:
        """Poll until the result meets a condition, and return that result. A failure shows the last result."""
        try:
            return probes.wait_for(poll, lambda result: bool(holds(result)), otherwise, CONVERGE_S)
        except EnvironmentFailure as exc:
            exc.add_note(f"last result: {poll()}")
            raise

    @contextmanager
    def prioritized(self, host: str) -> Iterator[None]:
        """Give a host most of the CPU. Under user-mode Linux, all hosts share one core, and miss deadlines together."""
        self._renice(host, -10)
        try:
            yield
        finally:
            self._renice(host, 0)

    def _renice(self, host: str, niceness: int) -> None:
        for pid in kernel.pids_in(self.netns(host)):
            for thread in glob("*", root_dir=f"/proc/{pid}/task"):
                with suppress(ProcessLookupError):
                    os.setpriority(os.PRIO_PROCESS, int(thread), niceness)

    @contextmanager
    def unplugged(self, host: str) -> Iterator[None]:
        """Disconnect a machine from its LAN while the block runs. Its NIC keeps the carrier."""
        kernel.run("ip", "-n", self._switch_of(host), "link", "set", host, "nomaster")
        try:
            yield
        finally:
            kernel.run("ip", "-n", self._switch_of(host), "link", "set", host, "master", kernel.BRIDGE)

    @contextmanager
    def uplink_cut(self, site: str) -> Iterator[None]:
        """Disconnect a site's gateway from the internet while the block runs."""
        kernel.run("ip", "-n", self.netns("backbone"), "link", "set", site, "nomaster")
        try:
            yield
        finally:
            kernel.run("ip", "-n", self.netns("backbone"), "link", "set", site, "master", kernel.BRIDGE)
