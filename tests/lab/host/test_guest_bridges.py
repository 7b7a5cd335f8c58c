"""Guests on a bridge of the host keep their network when weave causes br_netfilter to be turned on."""

import re
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest

from tests.lab.world import LAB, World, world
from weave.lab import kernel
from weave.lab.names import namespace

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.needs("iptables-legacy", "iptables-nft")]
SYSCTLS = "sysctl -qw net.bridge.bridge-nf-call-iptables={0} net.bridge.bridge-nf-call-ip6tables={0}"


def shell(net: World, script: str) -> str:
    return net.inside("h1", "sh", "-ec", script)


@contextmanager
def guests(net: World, bridge: str) -> Iterator[str]:
    """Connect two guests to a new bridge, and yield the command with which one pings the other."""
    shell(net, f"ip link add {bridge} up type bridge forward_delay 0")
    with ExitStack() as stack:
        for number in (1, 2):
            guest = namespace(net.lab.name, "h1", f"{bridge}{number}")
            kernel.run("ip", "netns", "add", guest)
            stack.callback(kernel.run, "ip", "netns", "delete", guest)
            shell(net, f"ip link add {bridge}p{number} master {bridge} up type veth peer name eth0 netns {guest}")
            shell(net, f"ip -n {guest} address add 192.0.2.{number}/24 dev eth0; ip -n {guest} link set eth0 up")
        yield f"nsenter --net=/run/netns/{guest} ping -qc1 -w10 192.0.2.1"


@pytest.mark.parametrize("iptables", ["iptables-nft", pytest.param("iptables-legacy", marks=pytest.mark.variant)])
def test_guests_stay_connected_across_a_restart_and_a_reset(iptables: str) -> None:
    with world("guests", 1) as net, ExitStack() as stack:

        def wait_for_rule() -> str:
            return net.until(
                lambda: shell(net, f"{iptables} -S"),
                lambda rules: "vmbr" in rules and "-j WEAVE-GUESTS" in rules,
                "no rule",
            )

        shell(net, f"{SYSCTLS.format(0)}; {iptables} -P FORWARD DROP; {iptables} -N DOCKER-FORWARD")
        shell(net, f"{iptables} -A DOCKER-FORWARD -i custom -j RETURN; ip link add custom type bridge")
        ping = stack.enter_context(guests(net, "vmbr"))
        assert "-o custom" not in wait_for_rule()
        shell(net, f"ip link add docker_gwbridge type bridge; {SYSCTLS.format(1)}; {ping}")

        late_ping = stack.enter_context(guests(net, "late"))
        report = net.until(
            lambda: net.lab.execute("h1", "weave", "check", "--json", timeout=60).stdout,
            lambda text: "guest-bridge-filtered" in text,
            "the unrecorded bridge is not reported",
        )
        [fix] = set(re.findall(r'"(iptables\S* -I FORWARD [^"]*)"', report))
        shell(net, f"{fix}; {late_ping}")

        shell(net, f"{iptables} -A FORWARD -p udp -j DROP")
        net.until(
            lambda: re.findall(r"-j (DROP|WEAVE-GUESTS)", shell(net, f"{iptables} -S FORWARD")),
            ["DROP", "WEAVE-GUESTS"].__eq__,
            "weave's rule overrides an appended rule",
        )

        net.lab.kill("h1", signal.SIGKILL)
        shell(net, f"{iptables} -F")
        net.lab.start("h1")
        assert "late" not in wait_for_rule()
        assert "kept the firewall chain WEAVE-GUESTS" in net.inside(
            "h1", "sh", "-c", "weave reset --force 2>&1", timeout=60
        )
        assert "WEAVE-FORWARD" not in shell(net, f"{iptables} -S; {ping}")
        shell(net, f"{iptables} -F WEAVE-GUESTS; ! {ping} -w1")
