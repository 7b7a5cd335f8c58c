"""`weave trace` reports what blocks a packet, wherever it is and from the host at either end.

h1                 h2
web  other         client        `other` is in a subnet of its own
"""

import json
import os
import signal
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

import pytest

from tests.lab.world import LAB, World, world

pytestmark = LAB
RED = "10.33.2.0/24"
STEPS = ["container", "route", "neighbour", "forwarding", "link", "firewall"]
Hops = list[Mapping[str, tuple[str, str]]]


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    with world("trace", 2, ("--ipalloc-default-subnet=10.32.0.0/16",)) as made:
        made.container("h1", "web")
        made.container("h1", "other", f"net:{RED}")
        made.container("h2", "client")
        made.agreed("h1", "h2")
        wait_until_trace_passes(made)
        yield made


def wait_until_trace_passes(net: World) -> None:
    net.until(
        lambda: trace(net, "h2", "client", "web", code=None),
        lambda hops: all(state == "ok" for hop in hops for state, _ in hop.values()),
        "the trace between the containers fails",
    )


def trace(net: World, host: str, source: str, destination: str, code: int | None = 0) -> Hops:
    """Return the state and text of every step of each direction."""
    done = net.lab.execute(host, "weave", "trace", source, destination, "--json", timeout=30.0)
    assert code in (None, done.returncode), done.stderr or done.stdout
    return [
        {step["Step"]: (step["State"], step["Text"]) for step in hop["Steps"]}
        for hop in json.loads(done.stdout)["Legs"]
    ]


def text(net: World, host: str, *words: str) -> str:
    return net.lab.execute(host, "weave", "trace", *words, timeout=30.0).stdout


@pytest.mark.parametrize("host", ["h1", "h2"])
def test_a_trace_gives_the_same_result_on_every_host(net: World, host: str) -> None:
    hops = trace(net, host, "client", "web")
    assert [list(hop) for hop in hops] == [STEPS, STEPS]
    assert {state for hop in hops for state, _ in hop.values()} == {"ok"}
    assert "is forwarded via vxlan-6784 to 198.51.100.1" in hops[0]["forwarding"][1]
    assert "is forwarded via vxlan-6784 to 198.51.100.2" in hops[1]["forwarding"][1]
    assert "Compared and correct: container, route, neighbour" in text(net, host, "client", "web")


@contextmanager
def changed(net: World, place: str, change: str, back: str) -> Iterator[None]:
    net.inside(place, *change.split())
    yield
    net.inside(place, *back.split())


@pytest.mark.parametrize("asked", ["h1", "h2"])
def test_an_interface_that_is_down_is_detected_by_its_host(net: World, asked: str) -> None:
    with changed(net, "web", "ip link set ethwe down", "ip link set ethwe up"):
        there, back = trace(net, asked, "client", "web", code=1)
        assert "Broken: h1, container." in text(net, asked, "client", "web")
    assert {state for state, _ in there.values()} == {"ok"}
    assert back["container"][0] == "broken"
    assert "ethwe is down in web; `nsenter --net=" in back["container"][1]
    net.until(
        lambda: net.lab.execute(asked, "weave", "trace", "client", "web").returncode,
        lambda code: code == 0,
        "the trace fails after the interface is up",
    )


def test_a_removed_address_is_reported(net: World) -> None:
    [address] = [item["Address"] for item in net.report("h1")["DNS"]["Entries"] if item["Hostname"].startswith("web.")]
    with changed(net, "web", f"ip address del {address}/16 dev ethwe", f"ip address add {address}/16 dev ethwe"):
        state, output = trace(net, "h2", "client", "web", code=1)[1]["container"]
        assert state == "broken"
        assert f"ethwe in web is missing the address {address}; `nsenter --net=" in output


def test_altered_kernel_state_is_reported(net: World) -> None:
    """The router puts it back; until then the trace names it, and it names nothing afterwards."""
    [row] = [row for row in net.report("h1")["Endpoints"] if row["ContainerID"].endswith(".web")]
    pid = net.pid("h2")
    os.kill(pid, signal.SIGSTOP)
    try:
        net.inside("h2", "bridge", "fdb", "del", row["MAC"], "dev", "vxlan-6784", "master")
        net.inside("h2", "bridge", "fdb", "del", row["MAC"], "dev", "vxlan-6784", "self")
    finally:
        os.kill(pid, signal.SIGCONT)
    net.until(
        lambda: trace(net, "h2", "client", "web", code=None)[0]["forwarding"],
        lambda step: step[0] == "ok",
        "the entry is not put back",
    )


def test_subnet_isolation_is_reported(net: World) -> None:
    there, back = trace(net, "h2", "client", "other", code=1)
    for hop in (there, back):
        assert hop["route"][0] == "broken"
        assert "subnets are isolated by default" in hop["route"][1]


def test_an_unallocated_address_is_reported_with_the_owner_of_its_range(net: World) -> None:
    report = net.report("h1")
    entry = next(row for row in report["IPAM"]["Entries"] if row["Nickname"] == "h1")
    free = f"{entry['Token'].rpartition('.')[0]}.99"
    [hop] = trace(net, "h2", "client", free, code=1)
    assert f"no container or host has {free}, which is in the range that h1 allocates" in hop["address"][1]


def test_an_unresponsive_router_is_reported(net: World) -> None:
    pid = net.pid("h1")
    os.kill(pid, signal.SIGSTOP)
    try:
        there, back = trace(net, "h2", "client", "web")
        assert there["container"][0] == "ok"
        assert back["router"][0] == "doubt"
        assert "the router of h1 is connected but does not respond" in back["router"][1]
    finally:
        os.kill(pid, signal.SIGCONT)
    net.connected("h1", "h2")
    wait_until_trace_passes(net)  # h2 may have fallen back from VXLAN, because h1 did not answer its probes


def test_containers_are_still_inspected_after_a_restart(net: World) -> None:
    net.lab.kill("h1", signal.SIGKILL)
    assert trace(net, "h2", "client", "web")[1]["router"][0] == "doubt"
    net.lab.start("h1")
    net.connected("h1", "h2")
    net.until(
        lambda: trace(net, "h2", "client", "web", code=None)[1],
        lambda hop: list(hop) == STEPS and all(state == "ok" for state, _ in hop.values()),
        "h1 does not see its container",
    )


def test_invalid_arguments_are_refused(net: World) -> None:
    assert "'nobody' is not an address, host, pod, container or name" in net.refused("h1", "trace", "nobody", "web")
    assert "web and web are the same" in net.refused("h1", "trace", "web", "web")
