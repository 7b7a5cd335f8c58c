"""A relay's host and two sites behind NAT, on which tests install weave as an operator does.

home1 192.168.1.2 ─┬─ NAT ─── relay 198.51.100.1 ─── NAT ─┬─ office1 192.168.1.2
home2 192.168.1.3 ─┘                                      └─ office2 192.168.1.3
"""

import json
import os
from contextlib import ExitStack
from pathlib import Path

from tests.lab.machines import CONVERGE_S, Machines
from tests.lab.world import Box
from weave.lab import kernel, probes
from weave.lab.names import underlay_mac

GATEWAYS = {"home": 101, "office": 102}
MASQUERADE = """table ip nat {
  chain postrouting { type nat hook postrouting priority 100; oifname "eth0" masquerade; }
  chain input { type filter hook input priority 0; iifname "eth0" ct state new drop; }
}"""
ETC_HOSTS = "127.0.0.1 localhost\n198.51.100.1 relay.example.com\n192.168.1.2 home1 office1"


class Sites(Machines):
    """The hosts of the drawing, without weave, and one empty container for each site."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        super().__init__(f"weavesites{os.getpid()}-", directory, stack, ETC_HOSTS)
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

    def wait_for_clusters(self, host: str, *expected: tuple[object, ...]) -> None:
        """Wait until a host lists exactly these clusters, each as its name, ranges and number of reachable hosts."""

        def clusters() -> tuple[tuple[object, ...], ...]:
            rows = json.loads(self.succeed(host, "weave cluster ls --json"))
            return tuple((row["Name"], *row["Ranges"], row["ReachableHosts"]) for row in rows)

        probes.wait_for(clusters, lambda rows: rows == expected, f"{host} does not list {expected}", CONVERGE_S)

    def attach(self, host: str) -> None:
        """Attach the container of a host's site, with the name `db`."""
        self.succeed(host, f"weave attach --fqdn db.weave.local {self.containers[host[:-1]].path}")

    def reaches(self, host: str, name: str, family: int = 4) -> bool:
        """Return whether a name resolves on a host, and answers a ping from the container of that host's site."""
        addresses = self.run(host, f"weave dns-lookup {name}").stdout.split()
        address = next((address for address in addresses if (":" in address) == (family == 6)), None)
        ping = f"nsenter --net={self.containers[host[:-1]].path} ping -c 1 -w 3 {address}"
        return address is not None and self.run(host, ping).returncode == 0

    def wait_until_reaches(self, host: str, name: str, family: int = 4) -> None:
        """Wait until `reaches` is true."""
        probes.wait_for(lambda: self.reaches(host, name, family), bool, f"{host} does not reach {name}", CONVERGE_S)
