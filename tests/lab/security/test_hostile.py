"""Malformed input from unknown hosts, containers, clients and peers: the router counts and logs it, and serves on."""

import os
import re
import socket
import sys
from collections.abc import Iterator

import pytest

from tests.lab.world import LAB, PASSWORD, TRUSTED, Report, World, names_of, world
from tests.scripts import read_script
from weave.lab import probes
from weave.lab.names import underlay_address

pytestmark = [*LAB, pytest.mark.exhaustive]
VICTIM, GONE = str(underlay_address(1)), str(underlay_address(3))
RSS_GROWTH = 24 << 20
"""How much an attack may cost for good: buffers that the allocator keeps."""
UNKNOWN_PEER = read_script("malformed/handshakes")
SILENT = read_script("malformed/idle_connections")
DNS_NOISE = read_script("malformed/dns_queries")


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    """h1, the victim, with c1; h2, a good peer, with c2; h3, where the intruder sits and no router runs."""
    with world("hostile", 3, TRUSTED) as made:
        made.container("h1", "c1")
        made.container("h2", "c2")
        made.agreed("h1", "h2", "h3")
        made.lab.kill("h3")
        for host in ("h1", "h2"):  # h3 is gone, and no further dial between the two others is due
            made.wait(
                host,
                lambda seen: (
                    [row["State"] for row in seen["Router"]["Connections"] if not row["Address"].startswith(GONE)]
                    == ["established"]
                ),
                "has or tries more than one connection",
            )
        yield made


def live_connections(report: Report) -> list[str]:
    """Return the peers that a router is connected or connecting to."""
    rows = report["Router"]["Connections"]
    return [row["NickName"] for row in rows if row["State"] in ("established", "pending")]


@pytest.fixture(autouse=True)
def unharmed(net: World) -> Iterator[None]:
    """Whatever a test does, the router serves as before when it is over, and has not grown."""
    pid, size, terminations = net.pid("h1"), memory_of(net), net.lab.report("h1")["Router"]["TerminationCount"]
    yield
    assert net.pid("h1") == pid
    net.wait("h1", lambda seen: "intruder" not in str(seen["Router"]["Connections"]), "still connected to the intruder")
    addresses = names_of(net.report("h1"))
    assert net.inside("c1", "dig", "+short", "c2.weave.local.").split() == [addresses["c2"]]
    assert net.reaches("c1", addresses["c2"])
    with net.box("h1", "after") as box:
        net.attach("h1", box)
    seen = net.wait("h1", lambda seen: live_connections(seen) == ["h2"], "is not connected to h2 alone")["Router"]
    assert "Traceback" not in net.log("h1")
    assert memory_of(net) - size < RSS_GROWTH
    assert terminations <= seen["TerminationCount"] <= terminations + 1, "the connection of the good peer stayed up"


def memory_of(net: World) -> int:
    with open(f"/proc/{net.pid('h1')}/status", encoding="ascii") as status:
        [kilobytes] = re.findall(r"RssAnon:\s+(\d+) kB", status.read())
    return int(kilobytes) << 10


def refused(net: World) -> dict[str, int]:
    counts = net.lab.report("h1")["Router"]["Refused"]
    assert isinstance(counts, dict)
    return counts


def intrude(net: World, deed: str) -> str:
    """Have the intruder do something on h3; return what became of its connection."""
    return net.inside("h3", sys.executable, "-m", "tests.lab.intruder", VICTIM, PASSWORD, deed, timeout=60.0).strip()


def test_unknown_peers_on_the_mesh_port_are_counted_and_logged(net: World) -> None:
    before = refused(net)
    assert net.python("h3", UNKNOWN_PEER, VICTIM, timeout=60.0).strip() == "done"
    after = net.until(
        lambda: refused(net),
        lambda seen: sum(seen.values()) >= sum(before.values()) + 40,
        "not every unknown peer was counted",
    )
    assert after["not_weave"] > before.get("not_weave", 0)
    assert 'reason="what is at the other end is not a weave router' in net.log("h1")


def test_idle_unauthenticated_connections_time_out(net: World) -> None:
    before = refused(net)
    with probes.run_in_background(net.lab, "h3", sys.executable, "-ISc", SILENT, VICTIM) as process:
        assert process.stdout is not None
        assert int(process.stdout.readline()) > 64
        after = net.until(
            lambda: refused(net),
            lambda seen: seen.get("timeout", 0) >= before.get("timeout", 0) + 64,
            "idle unauthenticated connections are not closed",
        )
        assert after["too many at once"] > before.get("too many at once", 0)


@pytest.mark.parametrize(
    ("deed", "fate"), [("random_records", "closed"), ("endless_message", "closed"), ("unknown_messages", "alive")]
)
def test_a_peer_that_sends_garbage_affects_only_itself(net: World, deed: str, fate: str) -> None:
    assert intrude(net, deed) == fate


def test_malformed_messages_are_counted(net: World) -> None:
    before = refused(net).get("malformed message", 0)
    assert intrude(net, "random_messages") == "alive"
    assert refused(net)["malformed message"] >= before + 50, "some of them may mean something"
    assert "message refused" in net.log("h1")


def test_malformed_unicast_messages_are_counted(net: World) -> None:
    before = refused(net).get("malformed ipam message", 0)
    assert intrude(net, "flood_of_unicasts") == "alive"
    net.until(
        lambda: refused(net).get("malformed ipam message", 0),
        lambda seen: seen >= before + 2000,
        "not every message is counted",
    )


def test_invalid_entries_are_counted_and_logged_without_dropping_the_link(net: World) -> None:
    before = net.agreed("h1", "h2")
    counts = refused(net)
    assert intrude(net, "bad_entries") == "alive"
    after = refused(net)
    for reason, least in (("bad endpoint", 49), ("malformed ipam entry", 4)):
        assert after[reason] >= counts.get(reason, 0) + least
    assert after["bad signature"] == counts.get("bad signature", 0) + 1
    assert "gossip entries refused" in net.log("h1")
    net.until(lambda: names_of(net.lab.report("h1")), lambda seen: set(seen) == {"c1", "c2"}, "a bad name is answered")
    assert net.agreed("h1", "h2")["ring"] == before["ring"]


def test_a_peer_cannot_forge_entries_of_another_peer(net: World) -> None:
    before = net.agreed("h1", "h2")
    counts = refused(net)
    assert intrude(net, "forged_entries") == "alive"
    after = refused(net)
    assert after["bad signature"] >= counts.get("bad signature", 0) + 2
    assert after["duplicate name"] >= counts.get("duplicate name", 0) + 2
    assert "bad signature" in net.log("h1")
    now = net.agreed("h1", "h2")
    assert (now["ring"], now["names"], now["endpoints"]) == (before["ring"], before["names"], before["endpoints"])


def test_the_state_stored_for_a_peer_is_bounded(net: World) -> None:
    assert intrude(net, "flood_of_entries") in ("alive", "closed")


def test_malformed_dns_queries_are_counted(net: World) -> None:
    server = net.report("h1")["DNS"]["Address"].rpartition(":")[0]
    assert net.python("c1", DNS_NOISE, server, timeout=60.0).strip() == "done"
    counters = net.report("h1")["DNS"]["Counters"]
    assert counters["ignored"] > 0
    assert counters["replies_FORMERR"] > 0


def test_the_control_socket_survives_malformed_input(net: World) -> None:
    path = str(net.lab.socket("h1"))
    noises = [
        b"",
        b"\0" * 70000,
        os.urandom(4096),
        b"GET /report HTTP/1.1\r\n" + b"X: y\r\n" * 20000,
        b"PUT /attachment/x HTTP/1.1\r\nContent-Length: 999999999\r\n\r\n" + bytes(1 << 20),
        b"PUT /attachment/x HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\nx\r\n" * 5000,
        b'POST /stop HTTP/1.1\r\nContent-Length: 4\r\n\r\n{""}',
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ]
    for noise in noises * 3:
        with socket.socket(socket.AF_UNIX) as client:
            client.settimeout(10)
            client.connect(path)
            try:
                client.sendall(noise)
                client.shutdown(socket.SHUT_WR)
                while client.recv(65536):
                    pass
            except OSError:
                continue
    held = [socket.socket(socket.AF_UNIX) for _ in range(50)]
    for client in held:
        client.connect(path)
    assert net.weave("h1", "status").count("Service")
    for client in held:
        client.close()
