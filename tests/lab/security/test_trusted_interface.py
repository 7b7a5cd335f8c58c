"""Plain VXLAN uses only the interface on which the peer's address was proved.

h1 ── eth0 ── switch ── eth0 ── h2       the proved path, as through a VPN
  └── other ────────── other ──┘         the route while the VPN is down
"""

import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest

from tests.lab.world import LAB, World, world
from weave.lab.names import namespace

pytestmark = LAB
PEERS = {"h1": "198.51.100.2", "h2": "198.51.100.1"}
COUNT_VXLAN = """table ip observer {
    chain arriving { type filter hook prerouting priority -400; iifname other udp dport 6784 counter; }
}"""


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    with world("trustif", 2) as made:
        veth = f"ip link add other up type veth peer name other netns {namespace(made.lab.name, 'h2')}"
        made.inside("h1", "sh", "-c", veth)
        made.inside("h2", "ip", "link", "set", "other", "up")
        made.inside("h2", "nft", COUNT_VXLAN)
        yield made


@pytest.fixture(scope="module")
def server(net: World) -> str:
    net.container("h1", "client")
    return net.container("h2", "server")


@contextmanager
def rerouted(net: World) -> Iterator[None]:
    for host, peer in PEERS.items():
        net.inside(host, "ip", "route", "add", peer, "dev", "other")
    yield
    for host, peer in PEERS.items():
        net.inside(host, "ip", "route", "del", peer, "dev", "other")


def has_received_vxlan(net: World) -> bool:
    return "packets 0 " not in net.inside("h2", "nft", "list", "table", "ip", "observer")


def test_the_kernel_sends_no_plain_vxlan_on_another_interface(net: World, server: str) -> None:
    net.until(lambda: net.reaches("client", server), bool, "the server is unreachable")
    with net.suspended("h1"), net.suspended("h2"), rerouted(net):
        net.reaches("client", server)
        assert not has_received_vxlan(net)
    net.until(lambda: net.reaches("client", server), bool, "the traffic does not resume")


@pytest.mark.exhaustive
@pytest.mark.variant
@pytest.mark.timeout(300)
def test_a_working_control_connection_proves_the_new_interface(net: World, server: str) -> None:
    with rerouted(net):
        for host in PEERS:
            net.until(
                lambda host=host: net.inside(host, "nft", "list", "map", "inet", "weave", "proved4"),
                lambda listing: '"other"' in listing,
                f"{host} does not prove the interface",
                120,
            )
        net.wait("h1", lambda report: report["Links"][0]["Mode"] == "vxlan", "does not return to VXLAN", 120)
        net.until(lambda: net.reaches("client", server), bool, "the server is unreachable")


@pytest.mark.exhaustive
@pytest.mark.variant
def test_vxlan_from_a_vpn_address_is_dropped_on_another_interface() -> None:
    """The address was proved on an interface that no longer exists when the router restarts."""
    with world("trustvpn", 2) as net:
        list_table = partial(net.inside, "h2", "nft", "list", "table", "inet", "weave")
        net.until(list_table, lambda table: '"eth0"' in table, "h2 proves no interface")
        net.lab.kill("h2", signal.SIGKILL)
        net.inside("h2", "sh", "-ec", "ip link set eth0 down; ip link set eth0 name wan0 up")
        with net.suspended("h1"):
            net.lab.start("h2")

            def send_and_list() -> str:
                net.inside("h1", "bash", "-c", f"echo > /dev/udp/{PEERS['h1']}/6784")
                return list_table()

            net.until(
                send_and_list, re.compile(r"chain check_input {[^}]* packets [1-9]").search, "h2 accepts the packet"
            )
