"""`weave trace`: what is printed, what policy adds, how it ends."""

import json
import os
import socket
from pathlib import Path

import pytest

from tests.unit.api.fake import FakeControl, a_trace
from tests.unit.cli.conftest import Run
from tests.unit.cli.controller import PODS, controller, npc_state
from tests.unit.codes.assertions import assert_traced
from weave.api.diagnosis.severity import BROKEN, OK, WARNING
from weave.api.diagnosis.trace import render_trace

SHUT = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "shut", "namespace": "shop"},
    "spec": {"podSelector": {"matchLabels": {"app": "db"}}, "ingress": []},
}


@pytest.fixture
def npc_socket(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Say where a controller would listen."""
    path = tmp_path / "npc.sock"
    monkeypatch.setenv("WEAVE_NPC_SOCKET", str(path))
    return path


def test_prints_the_routers_trace(router: FakeControl, npc_socket: Path, run: Run) -> None:
    result = run("trace", "c1", "c2")
    assert (result.exit_code, result.stdout, result.stderr) == (0, render_trace(a_trace("c1", "c2", "ok")), "")


def test_exits_with_1_if_the_path_is_broken(router: FakeControl, npc_socket: Path, run: Run) -> None:
    result = run("trace", "c1", "c3")
    assert (result.exit_code, result.stdout) == (1, render_trace(a_trace("c1", "c3", "broken")))
    assert result.stderr == "weave: c1 and c3 do not reach each other; see the steps marked BROKEN\n"


def test_a_name_unknown_to_the_router_may_be_a_local_container(router: FakeControl, npc_socket: Path, run: Run) -> None:
    result = run("trace", str(os.getpid()), "c2")
    assert (result.exit_code, result.stdout) == (0, render_trace(a_trace(str(os.getpid()), "c2", "ok")))


def test_an_unknown_endpoint_is_rejected(router: FakeControl, npc_socket: Path, run: Run) -> None:
    result = run("trace", "4194305", "c2")
    assert (result.exit_code, result.stderr) == (1, "weave: 4194305 is nothing on this network\n")


def test_prints_json_for_programs(router: FakeControl, npc_socket: Path, run: Run) -> None:
    result = run("trace", "c1", "c3", "--json")
    assert (result.exit_code, json.loads(result.stdout)) == (1, a_trace("c1", "c3", "broken"))


@pytest.mark.parametrize(
    ("policies", "words", "code"),
    [
        ([], "ok      policy      tcp/5432 is allowed; `weave policy trace` shows why", 0),
        ([SHUT], "isolated by NetworkPolicy shop/shut; no rule allows the connection", 1),
    ],
)
def test_policy_is_evaluated_if_a_controller_runs(
    policies: list[object], words: str, code: int, router: FakeControl, npc_socket: Path, run: Run
) -> None:
    with controller(npc_socket, [npc_state([*PODS, *policies])] * 2):
        result = run("trace", "c1", "c2", "tcp/5432")
        trace = json.loads(run("trace", "c1", "c2", "tcp/5432", "--json").stdout)
        if policies:
            assert_traced("policy-denies-connection", BROKEN, trace)
        else:
            assert_traced("policy-allows-connection", OK, trace)
    assert result.exit_code == code
    assert words in result.stdout
    assert ("BROKEN  policy      tcp/5432: ingress of shop/db (10.40.0.1) is denied" in result.stdout) == bool(code)


def test_a_dead_controller_is_reported(router: FakeControl, npc_socket: Path, run: Run) -> None:
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(npc_socket))
    result = run("trace", "c1", "c2")
    assert result.exit_code == 0
    assert "?       policy      cannot query weave-npc on this host: no weave-npc listens at" in result.stdout
    assert_traced("npc-unresponsive", WARNING, json.loads(run("trace", "c1", "c2", "--json").stdout))


def test_an_invalid_port_is_rejected(router: FakeControl, npc_socket: Path, run: Run) -> None:
    result = run("trace", "c1", "c2", "http")
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr == "weave: 'http' is not a valid port; write it like tcp/80, udp/53, sctp/9000 or icmp\n"
