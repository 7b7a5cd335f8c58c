"""Probe the source IP that an external machine sees."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from tests.lab.world import World
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import SWITCH, UNDERLAY, namespace

OUTSIDE = UNDERLAY.network_address + 252
FIXED = UNDERLAY.network_address + 240
PORT = 8443

PROBE = read_script("packets/record_sources")
CALL = read_script("tcp/read_quickly")


class Probe:
    """The machine outside."""

    def __init__(self, net: World, process: subprocess.Popen[str]) -> None:
        self._net = net
        self._process = process

    def sources(self) -> set[str]:
        """Return the sources of all packets since the last call."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write("\n")
        self._process.stdin.flush()
        return set(json.loads(self._process.stdout.readline()))

    def sees(self, container: str) -> str:
        """Have a container connect; return the address that the machine outside sees, empty without an answer."""
        done = self._net.lab.execute(container, sys.executable, "-ISc", CALL, str(OUTSIDE), str(PORT))
        return done.stdout.strip()


@contextmanager
def probing(net: World) -> Iterator[Probe]:
    switch = namespace(net.lab.name, SWITCH)
    kernel.run("ip", "-n", switch, "address", "add", f"{OUTSIDE}/{UNDERLAY.prefixlen}", "dev", "br0")
    process = subprocess.Popen(
        kernel.inside(switch, sys.executable, "-ISc", PROBE, str(PORT)),
        text=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    try:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        yield Probe(net, process)
    finally:
        process.kill()
        process.communicate()
        kernel.run("ip", "-n", switch, "address", "del", f"{OUTSIDE}/{UNDERLAY.prefixlen}", "dev", "br0")
