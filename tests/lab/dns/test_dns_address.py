"""Names are asked at one address on all hosts, and answered while a router is away."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.world import LAB, World, world
from tests.scripts import read_script

pytestmark = LAB
RESOLVER = Path(__file__).parents[1] / "resolver.py"
FIRST, SECOND = "169.254.253.53", "169.254.253.54"
BIND_PORT_53 = read_script("dns/bind_port_53")
PUBLISH_PORT_53 = "add table ip published; " + "; ".join(
    f"add chain ip published {hook} {{ type nat hook {hook} priority -100; }}; add rule ip published {hook} "
    "fib daddr type local meta l4proto { tcp, udp } th dport 53 dnat to 127.0.0.9:9"
    for hook in ("prerouting", "output")
)


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    """Two hosts, each exposed, with a container that sends by it what is not for the network."""
    with world("dnsaddr", 2, (f"--dns-address={FIRST},{SECOND}",)) as made:
        for host, name in (("h1", "a1"), ("h2", "a2")):
            made.weave(host, "expose")
            made.container(host, name, "--default-route")
        made.agreed("h1", "h2")
        for host in ("h1", "h2"):
            made.wait(host, lambda seen: FIRST in seen["DNS"]["SharedAddresses"], f"does not answer at {FIRST}")
        yield made


def wait_for_failover(net: World) -> None:
    """Wait until h1 has the rule that forwards DNS queries to h2."""
    other = net.report("h2")["Bridge"]["Addresses"][0].partition("/")[0]
    net.until(
        lambda: net.lab.execute("h1", "nft", "list", "table", "inet", "weave_dns").stdout,
        lambda shown: other in shown.replace(",", " ").split(),
        "h1 does not forward DNS queries to h2",
    )


def asked(net: World, place: str, server: str, *words: str) -> str:
    """Return the whole answer to a question for the other container, asked once."""
    return net.inside(place, "dig", f"@{server}", "+short", "+tries=1", "+time=5", *words, "a1.weave.local").strip()


def test_each_host_answers_at_both_addresses(net: World) -> None:
    [address] = {asked(net, "a1", FIRST), asked(net, "a1", FIRST, "+tcp"), asked(net, "a2", FIRST)}
    assert address
    for place in ("a1", "a2"):
        net.until(
            lambda place=place: asked(net, place, SECOND),
            lambda seen: seen == address,  # type: ignore[misc]
            "the second address does not answer",
        )
        assert asked(net, place, SECOND, "+tcp") == address
    assert net.lab.execute("h1", "dig", f"@{SECOND}", "+short", "a1.weave.local").stdout.strip() == address


def test_another_dns_server_can_use_port_53(net: World) -> None:
    """The other server binds all addresses, and a DNAT rule like Docker's captures port 53 of all addresses."""
    bridge = net.report("h1")["DNS"]["Address"].removesuffix(":53")
    command, environment = net.lab.command("h1", [sys.executable, "-I", "-c", BIND_PORT_53])
    net.inside("h1", "nft", PUBLISH_PORT_53)
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as other:
        assert other.stdout is not None
        assert other.stdout.readline() == "bound\n"
        answers = {
            asked(net, place, server, transport)
            for place in ("a1", "h1")
            for server in (bridge, FIRST)
            for transport in ("+tcp", "+notcp")
        }
    net.inside("h1", "nft", "delete table ip published")
    assert answers == {asked(net, "a2", FIRST)}


def test_port_53_is_released_again_after_the_ruleset_is_flushed(net: World) -> None:
    net.inside("h1", "nft", "flush", "ruleset")
    net.until(
        lambda: net.inside("h1", "nft", "list", "tables"),
        lambda tables: {"weave_dns", "weave_dns_port"} <= set(tables.split()),
        "the tables are not restored",
    )
    net.until(
        lambda: net.inside("h1", "ss", "-Hltun", "sport = :53"),
        lambda sockets: not sockets.strip(),
        "the router does not release port 53",
    )
    assert asked(net, "a1", FIRST) == asked(net, "a2", FIRST)


def test_both_addresses_answer_while_the_router_is_down(net: World) -> None:
    """The kernel refuses only some of the queries to a closed port, so one answer is not enough."""
    address = asked(net, "a1", FIRST)
    wait_for_failover(net)
    net.lab.kill("h1")
    try:
        for server in (FIRST, SECOND) * 4:
            assert asked(net, "a1", server) == address
            assert asked(net, "a1", server, "+tcp") == address
    finally:
        net.lab.start("h1")
    net.until(lambda: asked(net, "a1", FIRST), lambda seen: seen == address, "the first address does not answer again")


@pytest.mark.parametrize("place", ["a1", "a2"])
@pytest.mark.parametrize("name", ["a1", "a2"])
def test_a_restart_fails_no_dns_query(net: World, place: str, name: str) -> None:
    wait_for_failover(net)
    command, environment = net.lab.command(
        place, [sys.executable, "-I", str(RESOLVER), f"{name}.weave.local", "8", FIRST, SECOND]
    )
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True) as asking:
        net.lab.kill("h1")
        net.lab.start("h1")
        output = asking.communicate(timeout=30)[0].split(maxsplit=2)
    assert int(output[0]) > 10, "it hardly asked"
    assert output[0] == output[1], f"some questions had no good answer: {output}"
