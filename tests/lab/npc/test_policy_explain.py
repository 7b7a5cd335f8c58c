"""`weave policy` asks a running controller: what it explains is what the kernel does.

h1: router, controller
  web   shop             app labels are the names
"""

import json
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.lab.policy import Controllers, controllers, from_app, policy
from tests.lab.world import LAB
from tests.scripts import read_script
from weave.cli.app import weave
from weave.features.flows.collector import flow_snapshot_path
from weave.lab import probes

pytestmark = LAB
SHUT = policy("shut", "web", ingress=[])
PORT = 82
ACCEPT = read_script("tcp/accept_and_close")
OPEN = policy("shut", "web", ingress=[from_app("shop")])


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Controllers]:
    with controllers("npcx", 1, tmp_path_factory.mktemp("policies")) as made:
        for name in ("web", "shop"):
            made.world.container("h1", name, "--label", f"app={name}")
        made.until("h1", lambda status: status["pods"] >= 2, "does not know the containers")
        yield made


def ask(running: Controllers, *words: object) -> str:
    result = CliRunner().invoke(weave, ["policy", "--npc-socket", str(running.socket("h1")), *map(str, words)])
    assert result.exit_code == 0, result.output
    return result.output


def pods(running: Controllers) -> dict[str, str]:
    """Return what containers are called as pods, by their label."""
    ends = [end for table in json.loads(ask(running, "table", "--json")) for end in table["ends"]]
    members = {name for end in ends if end["kind"] == "pods" for name in end["members"]}
    return {label: name for label in ("web", "shop") for name in members if name.endswith(label)}


@pytest.mark.parametrize(("policies", "allowed"), [((), True), ((SHUT,), False), ((OPEN,), True)])
def test_trace_matches_the_kernel_verdict(running: Controllers, policies: tuple[object, ...], allowed: bool) -> None:
    running.set(*policies)
    found = pods(running)
    reported = json.loads(ask(running, "trace", found["shop"], found["web"], "tcp/80", "--json"))
    assert reported["allowed"] is allowed
    assert reported["kernel"]["intact"]
    assert (reported["kernel"]["egress"]["allowed"], reported["kernel"]["ingress"]["allowed"]) == (True, allowed)
    assert running.world.reaches("shop", reported["destination"]["address"]) is allowed
    assert f"tcp/80: {'allowed' if allowed else 'denied'}" in ask(running, "trace", found["shop"], found["web"])


@pytest.mark.parametrize(("policies", "state"), [((), "ok"), ((SHUT,), "broken"), ((OPEN,), "ok")])
def test_a_packet_trace_includes_the_policy_verdict(
    running: Controllers, policies: tuple[object, ...], state: str
) -> None:
    running.set(*policies)
    done = running.world.lab.execute(
        "h1", "weave", "trace", "shop", "web", "--json", "--npc-socket", str(running.socket("h1"))
    )
    assert done.returncode == (state == "broken"), done.stderr
    steps = [(step["Step"], step["State"]) for leg in json.loads(done.stdout)["Legs"] for step in leg["Steps"]]
    assert {name for name, _ in steps} == {"container", "route", "forwarding", "firewall", "policy"}
    assert {name for name, found in steps if found != "ok"} == ({"policy"} if state == "broken" else set())


def test_a_denied_connection_is_among_the_flows_with_its_policy(running: Controllers) -> None:
    running.set(SHUT)
    world = running.world
    world.lab.execute("shop", "bash", "-c", "timeout 2 bash -c '</dev/tcp/web/81'")
    found = world.until(
        lambda: json.loads(world.weave("h1", "flows", "--denied", "--port", "81", "--json"))["Flows"],
        bool,
        "the denied connection is not there",
    )
    [flow] = found
    assert (flow["From"]["Name"], flow["To"]["Name"], flow["Connections"]) == ("shop", "web", 1)
    assert (flow["Verdict"], flow["Policy"]) == ("denied", "default/shut (ingress)")


def test_each_owner_of_an_ip_keeps_its_own_denials(running: Controllers) -> None:
    running.set(SHUT)
    world = running.world

    def denied() -> dict[str, int]:
        flows = json.loads(world.weave("h1", "flows", "--denied", "--port", "84", "--json"))["Flows"]
        return {flow["From"]["Name"]: flow["Connections"] for flow in flows}

    earlier: dict[str, int] = {}
    for name in ("job", "later"):
        world.container("h1", name, "10.32.84.1/12")
        try:
            assert denied() == earlier
            world.lab.execute(name, "bash", "-c", "timeout 2 bash -c '</dev/tcp/web/84'")
            earlier = world.until(denied, lambda seen: len(seen) > len(earlier), "the denial is not there")  # noqa: B023
        finally:
            world.lab.remove(name)
    assert earlier == {"job": 1, "later": 1}


@pytest.mark.exhaustive
def test_only_the_probes_of_the_check_are_marked_among_the_denied_flows(running: Controllers) -> None:
    running.set(SHUT)
    world = running.world
    disguised = (
        "import socket; client = socket.socket(); client.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, 199);"
        "client.settimeout(0.2); client.connect_ex(('web', 83))"
    )
    world.lab.execute("shop", sys.executable, "-c", disguised)
    world.lab.execute("h1", "weave", "check", "shop", "web", "tcp/83")
    flows = json.loads(world.weave("h1", "flows", "--denied", "--port", "83", "--json"))["Flows"]
    assert [flow["Connections"] for flow in flows if not flow.get("Probe")] == [1]
    assert {flow["To"]["Name"] for flow in flows if flow.get("Probe")} == {"web"}  # one row for each IP of web


def test_diff_is_against_what_is_enforced(running: Controllers, tmp_path: Path) -> None:
    running.set(SHUT)
    found = pods(running)
    change = tmp_path / "open.json"
    change.write_text(json.dumps(OPEN))
    assert f"opens   {found['shop']} → {found['web']}" in ask(running, "diff", change)
    running.set(OPEN)
    assert "opens" not in ask(running, "diff", change)


def test_status_reports_invalid_policies(running: Controllers) -> None:
    running.set(policy("odd", "web", ingress=[{"from": [{"service": "shop"}]}]))
    reported = ask(running, "status")
    assert "Policy is enforced." in reported
    assert "spec.ingress[0].from[0] has the field 'service'" in reported


def test_try_lists_observed_flows_and_a_suggestion_allows_only_those(serving: Controllers, tmp_path: Path) -> None:
    """`shop` connects to `web` now, `early` did so long ago, `idle` never. A policy would close all three."""
    world, change = serving.world, tmp_path / "change.json"
    for name in ("early", "idle"):
        world.container("h1", name, "--label", f"app={name}")
    serving.until("h1", lambda status: status["pods"] >= 4, "does not know the containers")
    change.write_text(json.dumps(SHUT))

    def tried() -> tuple[int, list[tuple[str, str, int]]]:
        done = on_host(serving, "try", change, "--json")
        cuts = [cut for cut in json.loads(done.stdout)["cuts"] if cut["port"] == PORT]
        return done.returncode, [(cut["from"], cut["to"], cut["connections"]) for cut in cuts]

    assert [connects(serving, "early") for _ in range(3)] == [True] * 3
    make_older(serving)
    assert [connects(serving, "shop") for _ in range(7)] == [True] * 7
    world.until(tried, lambda seen: seen == (1, [("shop", "web", 7), ("early", "web", 3)]), "try names others")
    suggested = on_host(serving, "suggest", "--for", "web", "--json").stdout
    change.write_text(suggested)
    assert tried() == (0, [])
    serving.set(*json.loads(suggested)["items"])
    assert [connects(serving, name) for name in ("shop", "early", "idle")] == [True, True, False]


def make_older(running: Controllers) -> None:
    """Have all connections so far be 50 minutes old, or half as old as the clock that counts since the last boot."""
    lab, book = running.world.lab, flow_snapshot_path(running.world.lab.socket("h1"))
    minutes = int(min(50, time.monotonic() // 120))
    before = book.stat().st_mtime_ns
    lab.kill("h1")
    lab.start("h1")  # it saves what the kernel has counted
    running.world.until(lambda: book.stat().st_mtime_ns, lambda seen: seen != before, "no flows are saved")
    lab.kill("h1")
    saved = json.loads(book.read_text())
    for flow in saved["flows"]:
        flow[4] -= 60 * minutes
        flow[5][::3] = [minute - minutes for minute in flow[5][::3]]
    book.write_text(json.dumps(saved))
    lab.start("h1")


@pytest.fixture
def serving(running: Controllers) -> Iterator[Controllers]:
    """Have `web` serve its port, without policies."""
    running.set()
    with probes.run_in_background(running.world.lab, "web", sys.executable, "-ISuc", ACCEPT, str(PORT)) as server:
        assert server.stdout is not None
        assert server.stdout.readline() == "up\n"
        yield running


def test_a_policy_that_denies_an_existing_connection_is_rolled_back(serving: Controllers, tmp_path: Path) -> None:
    """`shop` connects to `web` again and again. A policy that closes `web` stays for a moment only."""
    before = files(serving)
    assert connects(serving, "shop")
    with applying(serving, tmp_path, SHUT) as command:
        serving.world.until(
            lambda: (connects(serving, "shop"), command.poll()),
            lambda seen: seen == (True, 1),
            "the policy is not taken back",
        )
        assert command.stderr is not None
        assert "shop → web tcp/82 was denied by default/shut (ingress)" in command.stderr.read()
    assert files(serving) == before


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_a_policy_is_rolled_back_when_its_command_exits(
    serving: Controllers, tmp_path: Path, number: signal.Signals
) -> None:
    before = files(serving)
    with applying(serving, tmp_path, SHUT) as command:
        serving.until("h1", lambda status: status["policies"], "does not enforce the policy")
        assert files(serving) != before
        command.send_signal(number)
        serving.world.until(lambda: connects(serving, "shop"), bool, "the policy is not taken back")
    assert files(serving) == before


def test_a_policy_that_denies_no_existing_connection_is_kept(serving: Controllers, tmp_path: Path) -> None:
    assert connects(serving, "shop")
    with applying(serving, tmp_path, OPEN, "1s") as command:
        serving.world.until(command.poll, lambda status: status == 0, "the policy is not kept")
    assert (connects(serving, "shop"), serving.status("h1")["policies"]) == (True, 1)
    (serving.directory / "change.yaml").unlink()


@contextmanager
def applying(running: Controllers, place: Path, change: object, watch: str = "5m") -> Iterator[subprocess.Popen[str]]:
    """Have `weave policy apply` run, from the moment when the policy is applied."""
    file = place / "change.yaml"
    file.write_text(json.dumps(change))
    with probes.run_in_background(
        running.world.lab,
        "h1",
        "weave",
        "policy",
        "--npc-socket",
        str(running.socket("h1")),
        "apply",
        str(file),
        "--watch",
        watch,
        f"--policy-dir={running.directory}",
    ) as command:
        assert command.stdout is not None
        assert command.stdout.readline().startswith("applied")
        yield command


def files(running: Controllers) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in running.directory.iterdir()}


def on_host(running: Controllers, *words: object) -> subprocess.CompletedProcess[str]:
    return running.world.lab.execute(
        "h1", "weave", "policy", "--npc-socket", str(running.socket("h1")), *map(str, words)
    )


def connects(running: Controllers, client: str) -> bool:
    """Say whether a container gets a connection to `web`."""
    script = f"timeout 1 bash -c '</dev/tcp/web/{PORT}'"
    return running.world.lab.execute(client, "bash", "-c", script).returncode == 0
