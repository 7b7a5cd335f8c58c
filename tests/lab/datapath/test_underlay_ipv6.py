"""Hosts that have no IPv4: routers find each other, and containers, of IPv4 as ever, talk by each mode there is."""

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from tests.lab.stock import encrypted_link_mode, mtu_with_password
from tests.lab.underlay import UNDERLAY6, address6, connect6, move_to_ipv6
from tests.lab.world import LAB, SECRET, World, names_of, peer, world
from weave.lab import probes

pytestmark = LAB
HOSTS = ("h1", "h2")
RETURNS_S = 60.0
"""The hosts that trust IPv6 alone had a sleeve before, so VXLAN is not believed in until it is proven."""


def start_router(net: World, host: str) -> None:
    net.lab.start(host)


def start_with_ipv4_advertised_first(net: World, host: str) -> None:
    ipv4 = f"192.0.2.{host[1:]}"
    net.inside(host, "ip", "address", "add", f"{ipv4}/24", "dev", "eth0")
    net.lab.start(host, options=[f"--advertise-address={ip}" for ip in (ipv4, address6(host))])


@contextmanager
def moved(name: str, options: tuple[str, ...], start: Callable[[World, str], None] = start_router) -> Iterator[World]:
    """Have two hosts with a container each, that were given an underlay of IPv6 while their routers were down."""
    with world(name, len(HOSTS), options) as made:
        for host in HOSTS:
            made.container(host, f"c{host[1:]}")
        for host in HOSTS:
            made.lab.kill(host)
            move_to_ipv6(made.lab, host)
        for host in HOSTS:
            start(made, host)
        connect6(made.lab, "h2", "h1")
        made.connected(*HOSTS)
        made.agreed(*HOSTS)
        yield made


@pytest.mark.parametrize(
    ("options", "is_encrypted"),
    [
        ((), False),
        pytest.param((*SECRET, f"--trusted-subnets={UNDERLAY6}"), False, marks=pytest.mark.exhaustive),
        (SECRET, True),
    ],
    ids=["open", "trusted", "sealed"],
)
def test_containers_communicate_over_an_ipv6_underlay(options: tuple[str, ...], is_encrypted: bool) -> None:
    mode = encrypted_link_mode() if is_encrypted else "vxlan"
    mtu = mtu_with_password(1430) if options else 1430
    with moved("under6", options) as net:
        for host in HOSTS:
            net.wait(
                host, lambda seen: [row["Mode"] for row in seen["Links"]] == [mode], f"has no link by {mode}", RETURNS_S
            )
        address = names_of(net.report("h1"))["c2"]
        net.until(
            lambda: net.lab.execute("c1", "ping", "-c1", "-W1", "-s", str(mtu - 28), "-Mdo", address).returncode,
            lambda status: status == 0,
            "c1 does not reach c2 by large packets",
        )
        assert probes.report_section(net.report("h1"), "Bridge")["MTU"] == mtu


@pytest.mark.exhaustive
def test_the_link_to_a_dual_stack_host_stays_on_ipv6_while_its_router_is_stopped() -> None:
    with moved("dual6", (), start_with_ipv4_advertised_first) as net:
        address = names_of(net.report("h2"))["c1"]
        net.until(lambda: net.reaches("c2", address), bool, "c2 does not reach c1")

        net.lab.kill("h1", signal.SIGTERM)
        net.wait("h2", lambda report: not peer(report, "h1")["Reachable"], "h1 is still reachable")
        assert " 0% packet loss" in net.inside("c2", "ping", "-c5", "-i0.2", "-W2", address)
