"""Other software changes the network of a host: weave repairs what it needs, or says what is wrong."""

import json

import pytest

from tests.lab.world import LAB, World, world
from weave.lab.names import underlay_address

pytestmark = LAB
OUTSIDE = str(underlay_address(2))


@pytest.mark.parametrize("harm", ["down", "nomaster"])
def test_a_disabled_or_detached_bridge_port_is_repaired(shared: World, harm: str) -> None:
    with shared.containers("h1", "c1"), shared.containers("h2", "c2") as [there]:
        shared.until(lambda: shared.reaches("c1", there), bool, "c1 does not reach c2")
        ports = json.loads(shared.inside("h1", "ip", "-j", "link", "show", "master", "weave"))
        [port] = [link["ifname"] for link in ports if link["ifname"].startswith("vethwe")]
        shared.inside("h1", "ip", "link", "set", port, harm)
        shared.until(lambda: shared.reaches("c1", there), bool, f"the port stays {harm}")


def test_an_exposed_host_restores_forwarding_after_a_sysctl_reload() -> None:
    with world("forwarding", 1) as net:  # in the shared lab, `weave check` would report the missing upstream DNS server
        net.weave("h1", "expose")
        net.inside("h1", "sysctl", "-qw", "net.ipv4.ip_forward=0")
        net.until(
            lambda: net.inside("h1", "sysctl", "-n", "net.ipv4.ip_forward"),
            lambda seen: seen == "1\n",
            "the host does not forward",
        )
        assert "ip_forward" not in net.weave("h1", "check"), "a repaired fault is reported as a finding"


def test_the_weave_default_route_takes_precedence_and_the_previous_one_is_restored(shared: World) -> None:
    def route() -> str:
        return box.run("ip", "route", "get", OUTSIDE).split(" src ")[0]

    with shared.box("h1", "guest") as box:
        for words in (
            "link add eth0 type veth peer name eth0p",
            "link set eth0 up",
            "address add 172.17.0.2/16 dev eth0",
            "route add default via 172.17.0.1",
        ):
            box.run("ip", *words.split())
        before = route()
        shared.weave("h1", "attach", "--default-route", box.netns)
        assert "dev ethwe" in route()
        shared.weave("h1", "attach", "--default-route", box.netns)  # the same again changes nothing
        shared.weave("h1", "detach", box.netns)
        assert route() == before
