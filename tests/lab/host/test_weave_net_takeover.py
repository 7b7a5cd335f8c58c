"""A router starts on a host with the imitated state of Weave Net."""

import signal
import subprocess

import pytest

from tests.lab.world import LAB, World, world
from tests.testbed.weave_net import WEAVER, kernel_state_command
from weave.errors import EnvironmentFailure

pytestmark = [*LAB, pytest.mark.needs("ipset")]


def replace_router_with_weave_net(net: World) -> None:
    net.lab.reboot("h1", start=False)
    for path in net.state("h1").glob("weave.db*"):
        path.unlink()
    (net.state("h1") / "weave-netdata.db").touch()
    net.inside("h1", *kernel_state_command("iptables", "10.40.0.1/12", "192.0.2.1", "192.0.2.2"), timeout=60)


def leftovers(net: World) -> list[str]:
    state = net.inside("h1", "sh", "-c", "ip address; iptables-save; ip xfrm policy")
    return [text for text in ("vethwe-", "WEAVE-NPC", "-o weave -j DROP", "0x20000", "10.40.0.1/") if text in state]


def test_the_router_takes_over_only_after_weave_net_has_stopped() -> None:
    with world("takeover", 1) as net:
        replace_router_with_weave_net(net)
        before = leftovers(net)
        command, environment = net.lab.command("h1", WEAVER)
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as weaver:
            try:
                assert weaver.stdout is not None
                weaver.stdout.readline()
                with pytest.raises(EnvironmentFailure, match="Weave Net is still running"):
                    net.lab.start("h1")
            finally:
                weaver.kill()
        assert leftovers(net) == before != []
        net.lab.start("h1")
        assert leftovers(net) == []
        net.container("h1", "client")
        server = net.container("h1", "server")
        net.until(lambda: net.reaches("client", server), bool, "the containers do not connect")
        assert (net.state("h1") / "weave-netdata.db").exists()


@pytest.mark.variant
def test_the_bridge_stays_if_weave_net_has_added_ports_to_it() -> None:
    with world("adopted", 2) as net:
        remote = net.container("h2", "remote")
        net.container("h1", "client")
        exposed = net.lab.weave("h1", "expose").strip()
        index = net.inside("h1", "cat", "/sys/class/net/weave/ifindex")
        net.lab.kill("h1", signal.SIGTERM)
        net.inside("h1", "ip", "link", "add", "vethwe-bridge", "master", "weave", "type", "veth")
        net.inside("h1", "ip", "address", "add", "10.40.0.99/12", "dev", "weave")
        net.lab.start("h1")
        assert net.inside("h1", "cat", "/sys/class/net/weave/ifindex") == index
        net.until(lambda: net.reaches("client", remote), bool, "the containers do not connect")
        net.until(lambda: net.reaches("remote", exposed), bool, "the host has lost its own IP")
        addresses = net.inside("h1", "ip", "address")
        assert "vethwe-" not in addresses
        assert "10.40.0.99/" not in addresses
