"""Other software changes the network of a host: weave repairs what it needs, or says what is wrong."""

import json

import pytest

from tests.lab.world import LAB, World
from weave.lab.names import underlay_address

pytestmark = LAB
REPAIR_S = 5.0
"""A sixth of the router's resync interval."""
OUTSIDE = str(underlay_address(2))


@pytest.mark.timing
@pytest.mark.parametrize("harm", ["down", "nomaster"])
def test_a_disabled_or_detached_bridge_port_is_repaired(shared: World, harm: str) -> None:
    with shared.containers("h1", "c1"), shared.containers("h2", "c2") as [there]:
        shared.until(lambda: shared.reaches("c1", there), bool, "c1 does not reach c2")
        ports = json.loads(shared.inside("h1", "ip", "-j", "link", "show", "master", "weave"))
        [port] = [link["ifname"] for link in ports if link["ifname"].startswith("vethwe")]
        shared.inside("h1", "ip", "link", "set", port, harm)
        shared.until(lambda: shared.reaches("c1", there), bool, f"the port stays {harm}", REPAIR_S)


@pytest.mark.timing
def test_an_exposed_host_restores_forwarding_after_a_sysctl_reload(shared: World) -> None:
    shared.weave("h1", "expose")
    try:
        shared.inside("h1", "sysctl", "-qw", "net.ipv4.ip_forward=0")
        shared.until(
            lambda: shared.inside("h1", "sysctl", "-n", "net.ipv4.ip_forward"),
            lambda seen: seen == "1\n",
            "the host does not forward",
            REPAIR_S,
        )

        def check() -> int:
            done = shared.lab.execute("h1", "weave", "check", timeout=60.0)
            assert "ip_forward" not in done.stdout, "a repaired fault is reported as a finding"
            return done.returncode

        shared.until(check, lambda status: status == 0, "weave check reports a fault")  # other hosts may lag behind
    finally:
        shared.weave("h1", "hide")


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
