"""The table that holds SYNs on a bridge, with both IP families.

client (.1) ── bridge ── held container (.2)
"""

import socket
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from ipaddress import ip_address

import pytest

from tests.lab.addresses import wait_for_ipv6_addresses
from weave.net.host.namespace import run_in_netns
from weave.nft.table import table_replacement_script
from weave.runtimes.docker.replacement.ruleset import syn_hold_table

from .hosts import DEADLINE_S, LAB, Place, Underlay, underlay

pytestmark = LAB
PORT = 3000
UNANSWERED_S = 0.3


@dataclass(frozen=True, slots=True)
class Bridge:
    net: Underlay
    host: Place
    places: dict[int, Place]
    prefix: str

    def hold(self, seconds: float) -> None:
        script = table_replacement_script(syn_hold_table({ip_address(f"{self.prefix}2"): seconds}))
        subprocess.run(self.host.command("nft", "-f", "-"), input=script, text=True, check=True, timeout=DEADLINE_S)

    def listen(self, number: int) -> None:
        def create() -> socket.socket:
            return socket.create_server(("::", PORT), family=socket.AF_INET6, dualstack_ipv6=True)

        self.net.stack.enter_context(run_in_netns(self.places[number].descriptor, create))

    def connect(self, source: int, destination: int, timeout_s: float = DEADLINE_S) -> str:
        def attempt() -> str:
            try:
                socket.create_connection((f"{self.prefix}{destination}", PORT), timeout_s).close()
            except OSError as exc:
                return type(exc).__name__
            return "connected"

        return run_in_netns(self.places[source].descriptor, attempt)


@pytest.fixture(params=["10.42.7.", "fd00:42::"])
def bridge(request: pytest.FixtureRequest) -> Iterator[Bridge]:
    prefix = request.param
    with underlay() as net:
        host, places = net.place(), {1: net.place(), 2: net.place()}
        host.run("ip", "link", "add", "br0", "up", "type", "bridge")
        for number, place in places.items():
            host.run("sh", "-ec", f"ip link add v{number} up master br0 type veth peer name eth0 netns {place.path}")
            address = f"{prefix}{number}/{64 if ':' in prefix else 24}"
            place.run("sh", "-ec", f"ip link set eth0 up; ip address add {address} dev eth0 nodad")
        for place in places.values():
            wait_for_ipv6_addresses(place.run)
        yield Bridge(net, host, places, prefix)


def test_a_connection_waits_until_the_hold_expires(bridge: Bridge) -> None:
    bridge.listen(2)
    bridge.hold(60)
    assert bridge.connect(1, 2, UNANSWERED_S) == "TimeoutError"
    bridge.hold(0.5)
    assert bridge.connect(1, 2) == "connected"


def test_a_peer_that_the_held_container_has_dialled_waits_only_for_the_server(bridge: Bridge) -> None:
    bridge.listen(1)
    assert bridge.connect(1, 2) == "ConnectionRefusedError"
    bridge.hold(60)
    assert bridge.connect(2, 1) == "connected"
    assert bridge.connect(1, 2, UNANSWERED_S) == "TimeoutError"
    bridge.listen(2)
    assert bridge.connect(1, 2) == "connected"
