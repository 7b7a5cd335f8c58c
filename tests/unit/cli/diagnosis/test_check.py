"""`weave check`: what is printed, how it ends, and what it says without a router."""

import gzip
import json
import os
import signal
import socket
import subprocess
import sys
import tarfile
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.scripts import read_script
from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import Run
from tests.unit.diagnosis.hosts import HOST1, HOST2
from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding
from weave.api.traffic.sites import NO_SITES
from weave.cli.diagnosis import check, liveness, site_check
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.observations import NetworkObservations

LISTENER = read_script("processes/unresponsive_router")


def test_a_healthy_mesh_is_ok(router: FakeControl, run: Run) -> None:
    result = run("check")
    assert (result.exit_code, result.stdout) == (0, "ok: 2 hosts\n")


def test_a_broken_path_ends_with_1_and_shows_where_packets_were_seen(router: FakeControl, run: Run) -> None:
    result = run("check", "c1", "c3", "tcp/5432")
    assert result.exit_code == 1
    assert "BROKEN container on h2: eth0 it is" in result.stdout
    assert "the veth of c1 on h1       3        0" in result.stdout


STARTING = [codes.STILL_STARTING.finding(HOST2, target="blog/db")]
STOPPED = [codes.CONTAINER_NOT_RUNNING.finding(HOST2, container="db", status="Exited (0)")]


@pytest.mark.parametrize(
    ("results", "exit_code", "stderr"),
    [
        ([STARTING + STOPPED, STARTING, []], 0, ""),
        ([STARTING, STOPPED], 1, ""),
        ([STARTING] * 3, 1, "still starting after 3s on h2: blog/db"),
    ],
)
def test_wait_repeats_until_nothing_is_starting(
    results: list[list[Finding]],
    exit_code: int,
    stderr: str,
    run: Run,
    router: FakeControl,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reports = (build_report(NetworkObservations(findings, [HOST1])) for findings in results)
    delays: list[float] = []
    monkeypatch.setattr(check, "_run_check", lambda *_: next(reports))
    monkeypatch.setattr(check, "time", SimpleNamespace(sleep=delays.append, monotonic=lambda: sum(delays)))
    result = run("check", "--wait", "3s")
    assert (result.exit_code, result.stderr.partition(" is still")[0], len(delays)) == (exit_code, stderr, len(results))


def test_json_has_everything(router: FakeControl, run: Run) -> None:
    report = json.loads(run("check", "c1", "c2", "-o", "json").stdout)
    assert (report["Findings"], len(report["Paths"])) == ([], 1)


def test_a_single_endpoint_is_a_usage_error(router: FakeControl, run: Run) -> None:
    assert run("check", "c1").exit_code == 2


def test_an_archive_has_the_files_of_each_host(router: FakeControl, run: Run, tmp_path: Path) -> None:
    path = tmp_path / "report.tar.gz"
    assert run("check", "--save", str(path)).exit_code == 0
    with tarfile.open(path) as archive:
        assert archive.getnames() == [
            f"weave-check/{name}" for name in ("check.txt", "check.json", "observations.json", "h1/router.log")
        ]
    assert path.stat().st_mode & 0o777 == 0o600
    assert "choose another file" in run("check", "--save", str(path)).stderr


def test_an_archive_about_a_site_that_is_down_has_the_files_of_each_host(
    router: FakeControl, run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = {"Container": "shop-1", "ContainerID": "c1", "NickName": "h1", "State": "unhealthy", "ProxyAddresses": []}
    sites = {**NO_SITES, "Sites": [{"Name": "a.example.com", "Backends": [backend]}]}
    monkeypatch.setattr(site_check, "fetch_sites", lambda: sites)
    path = tmp_path / "report.tar.gz"
    assert "no container serves a.example.com: shop-1 on h1 is unhealthy" in run("check", "a.example.com").stdout
    assert run("check", "a.example.com", "--save", str(path)).exit_code == 0
    with tarfile.open(path) as archive:
        assert "weave-check/h1/router.log" in archive.getnames()
    replayed = run("check", "--replay", str(path))
    monkeypatch.setattr(os, "geteuid", lambda: 1000)  # a replay has no quotes
    assert (replayed.exit_code, replayed.stdout) == (1, run("check", "a.example.com").stdout)


def test_an_archive_is_judged_again_without_a_router(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEAVE_SOCKET", str(tmp_path / "weave.sock"))
    path = tmp_path / "report.tar.gz"
    run("check", "--save", str(path))
    with tarfile.open(path) as archive:
        saved = archive.extractfile("weave-check/check.txt")
        assert saved is not None
        replayed = run("check", "--replay", str(path))
        assert (replayed.exit_code, replayed.stdout) == (1, saved.read().decode())


def test_an_archive_without_observations_cannot_be_replayed(router: FakeControl, run: Run, tmp_path: Path) -> None:
    path = tmp_path / "report.tar.gz"
    assert "cannot read the support bundle" in run("check", "--replay", str(path)).stderr
    tarfile.open(path, "w:gz").close()
    assert "has no observations" in run("check", "--replay", str(path)).stderr


def test_a_missing_router_is_reported(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEAVE_SOCKET", str(tmp_path / "weave.sock"))
    result = run("check")
    assert result.exit_code == 1
    assert f"the router is not running: nothing listens at {tmp_path}/weave.sock; select" in result.stdout


@pytest.mark.slow
@pytest.mark.parametrize("command", ["check", "status"])
def test_a_suspended_router_is_named_at_once(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    path = tmp_path / "weave.sock"
    monkeypatch.setenv("WEAVE_SOCKET", str(path))
    with subprocess.Popen([sys.executable, "-c", LISTENER, str(path)], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            process.stdout.readline()
            os.kill(process.pid, signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            result = run(command)
        finally:
            process.kill()
    assert result.exit_code == 1
    assert (
        f"{process.pid} is stopped (state T), for example by SIGSTOP; `kill -CONT {process.pid}` resumes it"
        in result.output
    )


@pytest.mark.slow
def test_a_hung_router_is_distinguished_from_a_working_router(tmp_path: Path) -> None:
    path = str(tmp_path / "weave.sock")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path)
        listener.listen()
        why = liveness.diagnose_router(liveness.Client(path), timeout_s=0.05)
    assert why is not None
    assert f"the router process {os.getpid()} does not respond" in why.text


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("check --watch --json", "--watch cannot be combined with JSON output"),
        ("check --fix --watch", "--fix is interactive"),
        ("ping c1 c2 tcp/80", "to probe a port, run `weave check FROM TO PORT`"),
    ],
)
def test_conflicting_arguments_are_a_usage_error(socket_path: Path, run: Run, line: str, message: str) -> None:
    result = run(*line.split())
    assert (result.exit_code, message in result.stderr) == (2, True)


@pytest.fixture
def crashed(router: FakeControl, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let root's check find a crashed container."""
    observed = NetworkObservations([replace(STOPPED[0], container=ContainerRef("c9", "db"))], [HOST1])
    monkeypatch.setattr(check, "_run_check", lambda *_args, record=False: build_report(observed, record=record))
    monkeypatch.setattr(os, "geteuid", lambda: 0)


@pytest.mark.usefixtures("crashed")
def test_only_the_text_of_root_has_a_log(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert run("check").stdout.splitlines()[1:] == ["  log: a secret of c9"]
    assert "secret" not in run("check", "--json").output
    run("check", "--save", str(bundle := tmp_path / "bundle.tar.gz"))
    assert b"a secret" not in gzip.decompress(bundle.read_bytes())
    assert "secret" not in run("check", "--replay", str(bundle)).output
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    assert "secret" not in run("check").output


def test_a_closed_port_can_be_accepted(router: FakeControl, run: Run) -> None:
    assert run("check", "--accept", "h1:80").exit_code == 0
    assert run("check", "--accept", "h1:81").exit_code == 1
    assert run("check", "--accept", "h1:80", "--watch").exit_code == 2


@pytest.mark.usefixtures("crashed")
def test_the_findings_that_the_deployer_has_selected_get_their_quotes(run: Run) -> None:
    findings = json.dumps(json.loads(run("check", "--json").stdout)["Findings"])
    assert run("check", "--quote", stdin=findings).stdout == run("check").stdout
    assert run("check", "--quote", stdin="[1]").exit_code == 1
