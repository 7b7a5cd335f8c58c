"""`weave drain`: invalid options, warnings, and the failures of --wait."""

from pathlib import Path

import pytest

from tests.unit.cli.conftest import Run
from tests.unit.cli.controller import controller

DRAINED = {"Drained": True, "Outside": [], "Warnings": [], "Connections": []}


@pytest.mark.parametrize(
    ("options", "message"),
    [("--undo --wait", "--wait cannot be combined with --undo"), ("--timeout 5", "--timeout needs --wait")],
)
def test_conflicting_options_are_a_usage_error(socket_path: Path, run: Run, options: str, message: str) -> None:
    done = run("drain", *options.split())
    assert (done.exit_code, message in done.stderr) == (2, True)


def test_warnings_go_to_standard_error(socket_path: Path, run: Run) -> None:
    with controller(socket_path, [{**DRAINED, "Warnings": ["shop has no other backend"]}]):
        done = run("drain")
    assert (done.exit_code, done.stderr) == (0, "warning: shop has no other backend\n")


def test_an_incomplete_handover_fails_the_command(socket_path: Path, run: Run) -> None:
    with controller(socket_path, [{**DRAINED, "IncompleteHandovers": ["incomplete handover: 7 connections"]}]):
        done = run("drain")
    assert (done.exit_code, "this host is drained; incomplete handover: 7 connections" in done.stderr) == (1, True)


def test_wait_fails_if_the_drain_is_undone(socket_path: Path, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.cli.host.drain.POLL_INTERVAL_S", 0)
    busy = {**DRAINED, "Connections": [{"For": "service shop", "Count": 1}]}
    with controller(socket_path, [busy, {**DRAINED, "Drained": False, "Connections": []}]):
        done = run("drain", "--wait")
    assert (done.exit_code, "undone by a concurrent command" in done.stderr) == (1, True)
