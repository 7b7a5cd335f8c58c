"""Subnets isolate containers: they need a route to reach each other, and the host provides none.

h1, exposed in blue and red      h2
blue1   red1                     blue2   red2
"""

import signal
from collections.abc import Iterator, Mapping

import pytest

from tests.lab.world import LAB, World, world

pytestmark = LAB
BLUE, RED = "10.33.1.0/24", "10.33.2.0/24"
FROM_AND_TO_H1 = {("blue1", "red1"), ("red1", "blue1"), ("blue1", "red2"), ("red2", "blue1")}
CONNECT = "import socket, sys; s = socket.socket(socket.AF_INET6); s.settimeout(1.5); s.connect_ex((sys.argv[1], 80))"
OPTIONS = ("--ipalloc-range=10.32.0.0/12,fd00:32::/48", "--ipalloc-default-subnet=10.32.0.0/16,fd00:32::/64")


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    with world("subnets", 2, OPTIONS) as made:
        yield made


@pytest.fixture(scope="module")
def containers(net: World) -> Mapping[str, str]:
    """Containers and the addresses of h1, by name."""
    found = {
        f"{colour}{number}": net.container(f"h{number}", f"{colour}{number}", f"net:{subnet}")
        for colour, subnet in (("blue", BLUE), ("red", RED))
        for number in (1, 2)
    }
    for colour, subnet in (("blue", BLUE), ("red", RED)):
        found[colour] = net.weave("h1", "expose", f"net:{subnet}").strip()
    for near, far in (("blue1", "blue2"), ("red1", "red2")):
        net.until(lambda near=near, far=far: net.reaches(near, found[far]), bool, f"{near} does not reach {far}")  # type: ignore[misc]
    return found


@pytest.fixture
def routed(net: World, containers: Mapping[str, str]) -> Iterator[None]:
    """All containers send by h1 what is not in their subnet."""
    for name in ("blue1", "blue2", "red1", "red2"):
        net.inside(name, "ip", "route", "replace", "default", "via", containers[name[:-1]])
    assert net.inside("h1", "cat", "/proc/sys/net/ipv4/ip_forward").strip() == "1"
    yield
    for name in ("blue1", "blue2", "red1", "red2"):
        net.inside(name, "ip", "route", "del", "default")


def crossing(net: World, containers: Mapping[str, str]) -> set[tuple[str, str]]:
    """Return which containers of one subnet reach which of the other."""
    pairs = [
        (f"{one}{a}", f"{other}{b}")
        for one, other in (("blue", "red"), ("red", "blue"))
        for a in (1, 2)
        for b in (1, 2)
    ]
    return {pair for pair in pairs if net.reaches(pair[0], containers[pair[1]])}


def test_containers_of_two_subnets_are_isolated(net: World, containers: Mapping[str, str]) -> None:
    assert crossing(net, containers) == set()


@pytest.mark.usefixtures("routed")
def test_the_host_reaches_both_subnets_and_does_not_forward_between_them(
    net: World, containers: Mapping[str, str]
) -> None:
    assert crossing(net, containers) == set()
    for name in ("blue1", "blue2", "red1", "red2"):
        assert net.reaches("h1", containers[name])
        assert net.reaches(name, containers[name[:-1]])
    assert net.reaches("blue1", "198.51.100.2"), "the world is reached as before"


def test_the_host_does_not_redirect_a_container_to_another_subnet(net: World) -> None:
    subnets = ("net:fd00:32:0:1::/64", "net:fd00:32:0:2::/64")
    net.weave("h1", "expose", *subnets)
    net.inside("h1", "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1")
    _, server = (
        net.container("h1", f"six{number}", "--default-route", subnet) for number, subnet in enumerate(subnets)
    )
    net.python("six0", CONNECT, server)  # Linux accepts the redirect for TCP, but not for ping
    assert " via " in net.inside("six0", "ip", "route", "get", server), "an ICMPv6 redirect has added an on-link route"


def test_the_host_forwards_within_a_subnet(net: World, containers: Mapping[str, str]) -> None:
    net.inside("blue1", "ip", "route", "add", f"{containers['blue2']}/32", "via", containers["blue"])
    try:
        assert net.reaches("blue1", containers["blue2"])
    finally:
        net.inside("blue1", "ip", "route", "del", f"{containers['blue2']}/32")


@pytest.mark.usefixtures("routed")
def test_a_host_forwards_between_subnets_when_configured_to(net: World, containers: Mapping[str, str]) -> None:
    try:
        net.lab.kill("h1", signal.SIGTERM)
        net.lab.start("h1", options=(*OPTIONS, "--route-subnets"))
        net.connected("h1", "h2")
        net.until(lambda: crossing(net, containers), lambda seen: seen >= FROM_AND_TO_H1, "nothing is passed on")
    finally:
        net.lab.kill("h1", signal.SIGTERM)
        net.lab.start("h1", options=OPTIONS)
    assert crossing(net, containers) == set(), "and no more when it is not"
