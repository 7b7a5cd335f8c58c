"""`weave flows` counts every connection once, on any path and across router restarts.

h1                       h2              the link is encrypted, so it is a tunnel of the kernel or the sleeve
web  scanner             db
"""

import json
import signal
import sys
import time
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from tests.lab.world import LAB, SECRET, World, names_of, sleeve_only, world
from tests.scripts import read_script
from weave.features.flows.collector import FRESH_S
from weave.lab import probes
from weave.lab.names import underlay_address

pytestmark = LAB
RANGES = "10.77.0.0/16,fd00:77::/64"
PORT = 5432
SERVE = read_script("tcp/dual_stack_echo_server")
CONNECT = read_script("tcp/repeat_echo")
TALK = read_script("udp/repeat_echo")
SCAN = read_script("udp/many_ports")


@pytest.fixture(scope="module")
def net() -> Iterator[World]:
    with world("flows", 2, (*SECRET, f"--ipalloc-range={RANGES}")) as made:
        made.container("h1", "web")
        made.container("h1", "scanner")
        made.container("h2", "db")
        made.agreed("h1", "h2")
        with probes.run_in_background(made.lab, "db", sys.executable, "-ISuc", SERVE, str(PORT)) as server:
            assert server.stdout is not None
            assert server.stdout.readline() == "up\n"
            yield made


def addresses(net: World, name: str) -> dict[int, str]:
    """Return the address of a container by family."""
    found = [row["Address"] for row in net.report("h1")["DNS"]["Entries"] if row["Hostname"].startswith(f"{name}.")]
    return {6 if ":" in address else 4: address for address in found}


def flows(net: World, host: str, *words: str) -> list[Mapping[str, Any]]:
    return list(json.loads(net.weave(host, "flows", "--json", *words))["Flows"])


def counts(net: World, host: str, *words: str) -> dict[tuple[str, str, str, int], int]:
    """Return the number of connections per client and server; every pair has one line."""
    found = flows(net, host, *words)
    counted = {
        (flow["From"]["Name"], flow["To"]["Address"], flow["Protocol"], flow["Port"]): flow["Connections"]
        for flow in found
    }
    assert len(counted) == len(found)
    return counted


def expect(net: World, host: str, expected: Mapping[tuple[str, str, str, int], int], *words: str) -> None:
    """Wait until a host reports these flows: counters may be a second old."""
    net.until(lambda: counts(net, host, *words), lambda seen: seen == expected, f"{host} does not report {expected}")


def test_each_connection_between_two_hosts_is_counted_once(net: World) -> None:
    db = addresses(net, "db")
    for address, count in ((db[4], 25), (db[6], 7)):
        net.python("web", CONNECT, address, str(PORT), str(count))
    net.python("web", TALK, db[4], str(PORT), "3")
    expected = {("web", db[4], "tcp", PORT): 25, ("web", db[6], "tcp", PORT): 7, ("web", db[4], "udp", PORT): 1}
    for host in ("h1", "h2"):
        expect(net, host, expected, "--to", "db", "--from", "web")
    assert json.loads(net.weave("h1", "flows", "--json"))["Missing"] == {}
    [flow] = flows(net, "h2", "--port", f"tcp/{PORT}", "--to", db[4])
    assert flow["Host"] == "h1"
    assert flow["Bytes"] > 25 * 200


def test_an_external_client_is_counted_by_the_host_of_the_server(net: World) -> None:
    net.weave("h2", "expose")
    db = addresses(net, "db")
    net.python("h2", CONNECT, db[4], str(PORT), "4")
    expect(net, "h1", {("h2", db[4], "tcp", PORT): 4}, "--to", "db", "--from", "h2")


@pytest.mark.parametrize("revision", ["", "rules"], ids=["of the same version", "of another version"])
def test_a_restart_of_the_router_loses_nothing(net: World, revision: str) -> None:
    db = addresses(net, "db")
    before = counts(net, "h1", "--from", "web")
    net.lab.kill("h1", signal.SIGKILL)
    net.python("web", CONNECT, db[4], str(PORT), "5")
    if revision:  # as routers before the chain got another name left the table
        table = "chain bridge weave_flows"
        net.inside("h1", "nft", f"delete {table} revision; add {table} {revision}")
    net.lab.start("h1")
    net.connected("h1", "h2")
    key = ("web", db[4], "tcp", PORT)
    expect(net, "h2", {**before, key: before.get(key, 0) + 5}, "--from", "web")


def test_flows_keep_the_name_of_a_removed_container(net: World) -> None:
    db = addresses(net, "db")
    expected = {("brief", db[4], "tcp", PORT): 2}
    with net.containers("h1", "brief"):
        net.wait("h1", lambda seen: "brief" in names_of(seen), "does not know the name")
        net.python("brief", CONNECT, db[4], str(PORT), "2")
        expect(net, "h2", expected, "--from", "brief")
    assert counts(net, "h2", "--from", "brief") == expected


def test_refused_connections_do_not_refresh_a_flow(net: World) -> None:
    db, port = addresses(net, "db")[4], str(PORT + 1)
    with probes.run_in_background(net.lab, "db", sys.executable, "-ISuc", SERVE, port) as server:
        assert server.stdout is not None
        assert server.stdout.readline() == "up\n"
        net.python("web", CONNECT, db, port, "1")
        expect(net, "h1", {("web", db, "tcp", PORT + 1): 1}, "--port", port)
    time.sleep(2 * FRESH_S)  # the next poll has the end of the connection
    [before] = flows(net, "h1", "--port", port)
    assert "ConnectionRefusedError" in net.lab.execute("web", sys.executable, "-ISc", CONNECT, db, port, "1").stderr
    time.sleep(2 * FRESH_S)
    [after] = flows(net, "h1", "--port", port)
    assert after["Bytes"] == before["Bytes"]
    assert after["SecondsAgo"] > before["SecondsAgo"]


def test_a_port_scan_affects_nothing_else(net: World) -> None:
    db = addresses(net, "db")
    before = counts(net, "h1", "--from", "web")
    net.python("scanner", SCAN, db[4])
    key = ("web", db[4], "tcp", PORT)
    net.python("web", CONNECT, db[4], str(PORT), "3")
    with net.containers("h1", "late"):
        net.python("late", CONNECT, db[4], str(PORT), "1")
        expect(net, "h1", {**before, key: before.get(key, 0) + 3}, "--from", "web")
        expect(net, "h2", {("late", db[4], "tcp", PORT): 1}, "--from", "late")
    assert len(counts(net, "h1", "--from", "scanner")) > 1000
    marked = {(flow["From"]["Name"], flow.get("Incomplete")) for flow in flows(net, "h2", "--to", "db")}
    assert {name for name, is_incomplete in marked if is_incomplete} == {"scanner"}
    assert ("web", None) in marked


def test_a_continuous_scan_leaves_each_neighbour_its_quota(net: World) -> None:
    db = addresses(net, "db")[4]
    scan = f"while True:\n exec({SCAN!r})"
    with probes.run_in_background(net.lab, "scanner", sys.executable, "-ISc", scan, db):
        net.until(lambda: flows(net, "h1", "--from", "scanner"), lambda seen: len(seen) > 3000, "there is no scan")
        net.python("web", SCAN.replace("range(1, 40000)", "range(41000, 41100)"), db)
    net.until(
        lambda: [flow.get("Incomplete") for flow in flows(net, "h1", "--from", "web") if flow["Port"] >= 41000],
        lambda seen: seen == [None] * 100,
        "flows of web are missing",
    )


def test_probes_neither_refresh_a_flow_nor_add_bytes(net: World) -> None:
    db = addresses(net, "db")[4]
    net.python("web", CONNECT, db, str(PORT), "1")
    time.sleep(2 * FRESH_S)
    [before] = flows(net, "h1", "--from", "web", "--to", db, "--port", f"tcp/{PORT}")
    net.weave("h1", "check", "web", db, f"tcp/{PORT}")
    time.sleep(2 * FRESH_S)
    [after] = flows(net, "h1", "--from", "web", "--to", db, "--port", f"tcp/{PORT}")
    assert (after["Connections"], after["Bytes"]) == (before["Connections"], before["Bytes"])
    assert after["SecondsAgo"] > before["SecondsAgo"]


@pytest.mark.exhaustive
def test_connections_through_another_host_are_counted_once() -> None:
    """h1 and h2 exchange no datagrams, so h3 passes on what their containers send."""
    with sleeve_only("flowsvia") as made:
        made.lab.up(3, options=(*SECRET, f"--ipalloc-range={RANGES}"))
        made.container("h1", "web")
        made.container("h2", "db")
        made.agreed("h1", "h2", "h3")
        rules = (
            f"table ip userfw {{\nchain c {{\ntype filter hook input priority 0\nip saddr {underlay_address(1)} "
            "meta l4proto udp drop\n}\n}"
        )
        made.inside("h2", "nft", rules)
        made.wait(
            "h1", lambda seen: any(link["Address"] == "via h3" for link in seen["Links"]), "does not go by h3", 60.0
        )  # an idle sleeve is probed every 20 s
        with probes.run_in_background(made.lab, "db", sys.executable, "-ISuc", SERVE, str(PORT)) as server:
            assert server.stdout is not None
            assert server.stdout.readline() == "up\n"
            address = addresses(made, "db")[4]
            made.python("web", CONNECT, address, str(PORT), "9")
            for host in ("h1", "h2", "h3"):
                expect(made, host, {("web", address, "tcp", PORT): 9})
