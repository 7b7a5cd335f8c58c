"""An external client: it resolves external IPs by ARP, and connects to their services.

         underlay 198.51.100.0/24, fd00:51::/64
 ┌──────────┬──────────┬──────────┐
h1         h2         h3       outside (198.51.100.250)
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from tests.lab.world import World
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import SWITCH, UNDERLAY, namespace
from weave.traffic.vip.kernel.lan import LEASE_ADDRESS

CLIENT = {4: str(UNDERLAY.network_address + 250), 6: "fd00:51::250"}
MAC = "02:1a:b0:01:00:02"
HOSTS = ("h1", "h2", "h3")
SERVE = read_script("tcp/identity_server")
ASK = read_script("tcp/repeat_read")
SEND = read_script("tcp/timestamp_server")
HEAR = read_script("tcp/timestamp_clients")
JUDGE = read_script("packets/detect_double_arp")


@dataclass(frozen=True, slots=True)
class Outside:
    """The hosts, and the machine outside."""

    net: World
    netns: str

    def ask(self, address: str, times: int = 1) -> set[str]:
        """Call a service; return the backends that answered, each with the client address that it saw."""
        output = kernel.run(*kernel.inside(self.netns, sys.executable, "-ISc", ASK, address, str(times)))
        return set(output.splitlines())

    def holder(self, address: str, by: str) -> str:
        """Return the nickname of the owner of a VIP, as the host `by` reports it."""
        return next(
            (
                str(item["Holder"])
                for service in self.net.report(by)["Services"]
                for item in service["Outside"]
                if item["Address"] == address
            ),
            "",
        )

    @contextmanager
    def judging(self, address: str) -> Iterator[None]:
        """Check that only the owner answers for a VIP while the block runs."""
        with subprocess.Popen(
            kernel.inside(self.netns, sys.executable, "-ISuc", JUDGE, address, MAC),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            assert process.stdout is not None
            try:
                assert process.stdout.readline() == "up\n"
                yield
                output, _ = process.communicate("\n", timeout=20)
                assert output == "end\n", output
            finally:
                process.kill()

    @contextmanager
    def hearing(self, address: str, lost: str) -> Iterator[None]:
        """Have servers send while the block runs. Afterwards their streams must go on, but for those of `lost`."""
        with subprocess.Popen(
            kernel.inside(self.netns, sys.executable, "-ISuc", HEAR, address),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            assert process.stdout is not None
            try:
                servers = process.stdout.readline().split()
                assert servers == [f"web-{host}" for host in HOSTS]
                yield
                output, _ = process.communicate(f"{lost}\n", timeout=60)
                assert output == "\n", output
            finally:
                process.kill()

    # -- what happens to hosts --------------------------------------------------------------------------------------

    def cut_power(self, host: str) -> None:
        """Unplug a host and kill its router."""
        kernel.run("ip", "-n", namespace(self.net.lab.name, SWITCH), "link", "set", host, "down")
        self.net.lab.kill(host)

    def return_power(self, host: str) -> None:
        """Reconnect a host that has lost its VIPs, as after a power cycle."""
        there = namespace(self.net.lab.name, host)
        kernel.run("ip", "-n", there, "address", "flush", "dev", "lo", "to", str(LEASE_ADDRESS))
        kernel.run("ip", "-n", namespace(self.net.lab.name, SWITCH), "link", "set", host, "up")
        self.net.lab.start(host)


@contextmanager
def machine_outside(net: World) -> Iterator[Outside]:
    """Have a machine beside the hosts, and give all of them IPv6 addresses there too."""
    netns = namespace(net.lab.name, SWITCH, "outside")
    kernel.add_namespace(netns)
    kernel.plug(
        namespace(net.lab.name, SWITCH), netns, port="outside", mac=MAC, address=f"{CLIENT[4]}/{UNDERLAY.prefixlen}"
    )
    kernel.run("ip", "-n", netns, "address", "add", f"{CLIENT[6]}/64", "dev", "eth0", "nodad")
    for number, host in enumerate(HOSTS, 1):
        kernel.run(
            "ip", "-n", namespace(net.lab.name, host), "address", "add", f"fd00:51::{number}/64", "dev", "eth0", "nodad"
        )
        net.inside(host, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
    yield Outside(net, netns)
