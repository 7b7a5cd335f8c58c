"""A sleeve in a separate container keeps running when the router's container stops.

h1                                      h2
router --sleeve-apart, weave-sleeve     the same
c1                                      c2
"""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.lab.datapath.sleeves import MAX_LOST_PINGS, kill_sleeve_and_await_recovery, sleeve_pid, sleeve_pids, sleeved
from tests.lab.pings import pinging
from tests.lab.world import LAB, SECRET, World, names_of, sleeve_only
from weave.lab import kernel
from weave.lab.names import namespace

pytestmark = LAB
HOSTS = ("h1", "h2")
END_S = 10.0


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    with sleeve_only("apart") as made:
        made.lab.up(2, options=(*SECRET, "--sleeve-apart"))
        made.connected("h1", "h2")
        for number in (1, 2):
            made.container(f"h{number}", f"c{number}")
        yield made


@contextmanager
def standalone_sleeve(net: World, host: str) -> Iterator[subprocess.Popen[bytes]]:
    """Have `weave-sleeve` on a host while the block runs."""
    socket = net.lab.socket(host)
    words = kernel.inside(
        namespace(net.lab.name, host),
        sys.executable,
        "-m",
        "weave.net.sleeve.standalone",
        "--socket",
        str(socket.with_name(f"{socket.stem}-sleeve.sock")),
    )
    with subprocess.Popen(words, stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.wait(END_S)


@pytest.fixture
def sleeves(net: World) -> Iterator[None]:
    with standalone_sleeve(net, "h1"), standalone_sleeve(net, "h2"):
        sleeved(net, *HOSTS)
        net.until(lambda: net.reaches("c1", names_of(net.report("h1"))["c2"]), bool, "c2 is not reached")
        yield


def test_a_router_reports_a_missing_sleeve(net: World) -> None:
    status = net.until(lambda: net.weave("h1", "status"), lambda text: "WARNING" in text, "no warning")
    assert "does not start one (--sleeve-apart); is weave-sleeve running on this host?" in status
    with standalone_sleeve(net, "h1"), standalone_sleeve(net, "h2"):
        sleeved(net, *HOSTS)
        assert "WARNING" not in net.weave("h1", "status")


@pytest.mark.usefixtures("sleeves")
def test_a_standalone_sleeve_survives_a_kill_of_the_router_and_its_children(net: World) -> None:
    before = sleeve_pid(net, "h2")
    assert parent_of(before) != net.pid("h2")
    with pinging(net.lab, "c1", names_of(net.report("h1"))["c2"]) as pings:
        net.lab.kill("h2")
        net.lab.start("h2")
        net.connected(*HOSTS)
        sleeved(net, *HOSTS)
    assert sleeve_pid(net, "h2") == before
    assert pings.lost < MAX_LOST_PINGS


@pytest.mark.usefixtures("sleeves")
def test_a_sleeve_that_is_killed_is_started_again(net: World) -> None:
    kill_sleeve_and_await_recovery(net)


def test_a_sleeve_exits_with_its_supervisor(net: World) -> None:
    with standalone_sleeve(net, "h1"):
        net.until(lambda: sleeve_pids(net, "h1"), bool, "no sleeve comes")
        net.until(lambda: "WARNING" not in net.weave("h1", "status"), bool, "the router has no sleeve")
    assert not sleeve_pids(net, "h1")


def parent_of(pid: int) -> int:
    with open(f"/proc/{pid}/stat", encoding="ascii") as stat:
        return int(stat.read().rpartition(")")[2].split()[1])
