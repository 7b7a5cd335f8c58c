"""Plain `weave check` probes each egress rule, and names the hop of a fault for which it has no rule.

h1: the gateway of both rules; bank1        h2: bank2 (an egress IP of each IP version), and mail (`--via h1`)
"""

import json
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.lab.world import LAB, TRUSTED, World, world
from weave.lab.names import SWITCH, underlay_address
from weave.nft.rules.egress_probes import DESTINATIONS, LAN_PORT

pytestmark = LAB
EGRESS_IP, EGRESS_IPV6, UPSTREAM = str(underlay_address(60)), "2001:db8::60", str(underlay_address(252))
DEADLINE_S = 120.0
COUNT_LEAKS = f"""ip address add {UPSTREAM}/24 dev br0; ip address add {underlay_address(128)}/24 dev br0
nft 'add table ip leaks {{ counter probes {{}}; chain c {{ type filter hook prerouting priority 0;
ip daddr {DESTINATIONS[4]} counter name probes; tcp dport {LAN_PORT} counter name probes; }}; }}'"""
IPV6 = """sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0 net.ipv6.conf.all.forwarding=1
ip address add 2001:db8::$0/64 dev eth0 nodad"""


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    """Give hosts with an IPv4 default route. The IPv6 probes use an address on the LAN."""
    with world("checkegress", 2, (*TRUSTED, "--ipalloc-range=10.32.0.0/12,fd00:77::/64")) as net:
        net.inside(SWITCH, "sh", "-ec", COUNT_LEAKS)
        for number in "12":
            net.inside(f"h{number}", "sh", "-ec", f"{IPV6}; ip route replace default via {UPSTREAM}", number)
            net.weave(f"h{number}", "expose", "net:10.32.0.0/12", "net:fd00:77::/64")
            net.container(f"h{number}", f"bank{number}", "--default-route", "--label=app=bank")
        net.container("h2", "mail", "--default-route", "--label=app=mail")
        net.weave("h1", "egress", "add", EGRESS_IP, EGRESS_IPV6, "--from=label:app=bank", "--exclude-host=h2")
        net.weave("h2", "egress", "add", "--via=h1", "--from=label:app=mail")
        yield net


def expect(net: World, *texts: str) -> None:
    """Wait until the check reports an error with each text. Without a text, wait until it has nothing on egress."""

    def list_findings() -> list[str]:
        report = json.loads(net.lab.execute("h2", "weave", "check", "--json", timeout=DEADLINE_S).stdout)
        return [f"{row['State']}: {row['Text']}" for row in report["Findings"] if "egress" in row["Text"]]

    def is_expected(findings: list[str]) -> bool:
        errors = "\n".join(finding for finding in findings if finding.startswith("broken"))
        return all(text in errors for text in texts) if texts else not findings

    print(net.until(list_findings, is_expected, f"`weave check` does not report exactly {texts}", DEADLINE_S))
    assert "packets 0 " in net.inside(SWITCH, "nft", "list", "counters"), "a probe has left the network"


@contextmanager
def rewriting(net: World, host: str, family: str, hook: str, statement: str) -> Iterator[None]:
    """Change a header field of the SYNs to port 443. The check knows only rules that drop or NAT packets."""
    chain = f"chain c {{ type filter hook {hook}; tcp dport 443 {statement}; }}"
    net.inside(host, "nft", f"add table {family} fault {{ {chain}; }}")
    try:
        yield
    finally:
        net.inside(host, "nft", f"delete table {family} fault")


def test_working_rules_pass(net: World) -> None:
    expect(net)
    assert EGRESS_IPV6 in net.inside("h1", "nft", "list", "set", "inet", "weave_egress", "probes6")


def test_a_loss_on_the_gateway_is_located(net: World) -> None:
    lost = "are lost between the bridge on h1 and the SNAT on h1"
    with rewriting(net, "h1", "ip", "prerouting priority 0", "ip ttl set 1"):
        expect(net, f"bank1 {lost}", f"bank2 {lost}", f"via h1 does not work: the probes of mail {lost}")


def test_a_loss_on_the_host_of_the_client_is_located(net: World) -> None:
    own_mac = net.inside("mail", "cat", "/sys/class/net/ethwe/address").strip()
    with rewriting(net, "h2", "bridge", "prerouting priority 50", f"ether daddr set {own_mac}"):
        expect(net, "the probes of mail are lost between the veth of mail on h2 and tunnel")


@pytest.mark.exhaustive
@pytest.mark.variant
def test_a_wrong_source_is_named(net: World) -> None:
    with rewriting(net, "h1", "ip", "postrouting priority 150", "ip saddr set 192.0.2.7"):
        expect(net, *(f"on h1, the probes of {client} have the source 192.0.2.7" for client in ("bank2", "mail")))


@pytest.mark.exhaustive
@pytest.mark.variant
def test_only_a_network_without_any_default_route_needs_none(net: World) -> None:
    net.inside("h1", "ip", "route", "del", "default")
    expect(net, "the probes of mail are lost between the bridge on h1 and the SNAT on h1")
    net.inside("h2", "ip", "route", "del", "default")
    expect(net)
