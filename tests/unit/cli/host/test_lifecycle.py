"""`weave launch` with stand-ins for the router program."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.scripts import read_script
from tests.unit.api.fake import ME
from tests.unit.cli.conftest import Run
from weave.api.client import Client
from weave.cli.host import lifecycle
from weave.config.settings import parse_settings
from weave.defaults import DEFAULT_SOCKET
from weave.install import files
from weave.install.founding import with_default_password
from weave.install.layout import PASSWORD, STATE

ROOT = Path(__file__).parents[4]
SERVES = read_script("processes/fake_router")
DIES = read_script("processes/failing_router")


@pytest.fixture
def program(tmp_path: Path, socket_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Have `weave launch` start a script in place of the router; see it end."""
    script = tmp_path / "router.py"
    started: list[subprocess.Popen[bytes]] = []
    spawn = lifecycle._spawn_router

    def note(*arguments: Any) -> tuple[subprocess.Popen[bytes], int]:
        process, start = spawn(*arguments)
        started.append(process)
        return process, start

    monkeypatch.setattr(lifecycle, "_spawn_router", note)
    monkeypatch.setattr(lifecycle, "_router_command", lambda words: [sys.executable, str(script), *words])
    monkeypatch.setenv("WEAVE_STATE_DIR", str(tmp_path / "state"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    yield script
    for process in started:
        process.wait(10)


@pytest.mark.slow
def test_launch_waits_until_ready_and_prints_the_name(program: Path, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    program.write_text(SERVES)
    monkeypatch.setenv("WEAVE_PASSWORD", "secret")
    result = run("launch", "--nickname", "h1", "192.0.2.1")
    try:
        assert (result.exit_code, result.stdout, result.stderr) == (0, f"{ME}\n", "")
        log = (program.parent / "state" / "router.log").read_text()
        assert log == "password secret arguments ['--nickname', 'h1', '192.0.2.1']\n"
        assert "already running" in run("launch").stderr
    finally:
        assert run("stop").exit_code == 0


@pytest.mark.usefixtures("program")
def test_launch_re_executes_to_hide_the_password_argument(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    begun: list[tuple[list[str], str, str]] = []

    def execve(program: str, words: list[str], environment: dict[str, str]) -> None:
        begun.append((words, environment["WEAVE_PASSWORD"], environment["WEAVE_SOCKET"]))
        raise SystemExit(7)

    monkeypatch.setattr("os.execve", execve)
    path, log = str(tmp_path / "s"), str(tmp_path / "log")
    words = ["launch", "--password", "hush", "--port", "7000", "--log-file", log, "-o", "json", "192.0.2.1"]
    assert run("--socket", path, *words).exit_code == 7
    again = ["launch", "--json", "--log-file", log, "--port", "7000", "192.0.2.1"]
    assert begun == [([sys.executable, "-P", "-m", "weave", *again], "hush", path)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "status", "says"),
    [
        (["--password=hush"], 1, "--port 0 should be a port"),
        (["--password"], 2, "expected one argument"),
        (["--password", ""], 1, "is empty"),
        (["--password", "hush", "--password-file", "f"], 1, "not both"),
    ],
)
def test_launch_reports_invalid_options_with_or_without_a_password(
    words: list[str], status: int, says: str, socket_path: Path
) -> None:
    for command in ("launch", "router"):
        done = subprocess.run(
            [sys.executable, "-m", "weave", command, "--port", "0", *words], capture_output=True, text=True, check=False
        )
        assert (done.returncode, done.stdout) == (status, "")
        assert says in done.stderr
        assert "Traceback" not in done.stderr


@pytest.mark.slow
def test_launch_prints_pid_and_log_as_json(program: Path, tmp_path: Path, run: Run) -> None:
    program.write_text(SERVES)
    log = tmp_path / "elsewhere" / "log"
    result = run("launch", "--no-password", "--json", "--log-file", str(log))
    try:
        printed = json.loads(result.stdout)
        assert (printed["name"], printed["log"]) == (ME, str(log))
        assert result.stderr == (
            "weave: this network has no password: any machine that can connect to a host can "
            "join; "
            "to set one, replace --no-password with --password-file FILE\n"
        )
        assert os.getpgid(printed["pid"]) == printed["pid"] != os.getpgid(0)
    finally:
        run("stop")


@pytest.mark.slow
def test_launch_reports_why_the_router_ended(program: Path, run: Run) -> None:
    program.write_text(DIES)
    for _ in range(2):
        result = run("launch")
        assert (result.exit_code, result.stdout) == (1, "")
        assert "the router exited: weave router: port 6783 is taken; choose another with --port (log: " in result.stderr


@pytest.mark.slow
def test_launch_gives_up_on_a_router_that_does_not_get_ready(
    program: Path, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    program.write_text("import time\ntime.sleep(1)\n")
    monkeypatch.setattr(lifecycle, "READY_DEADLINE_S", 0.2)
    result = run("launch")
    assert result.exit_code == 1
    assert "not ready after 0.2 s" in result.stderr


@pytest.mark.parametrize(
    ("words", "status"),
    [(["--port", "0"], 1), (["--ipalloc-range", "10.0.0.1/8"], 1), (["--port", "x"], 2), (["--nonsense"], 2)],
)
def test_launch_refuses_wrong_options_before_it_starts_anything(
    words: list[str], status: int, program: Path, run: Run
) -> None:
    program.write_text("open('started', 'w')")
    assert run("launch", *words).exit_code == status
    assert not (program.parent / "state").exists()


def test_launch_starts_no_router_that_must_join_without_a_password(program: Path, run: Run) -> None:
    result = run("launch", "192.0.2.1")
    assert (result.exit_code, "needs the password of its network" in result.stderr) == (1, True)
    assert not (program.parent / "state").exists()


@pytest.mark.slow
def test_the_version_option_generates_no_password(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "weave", "router", f"--state-dir={tmp_path}", "--version"]
    assert subprocess.run(command, capture_output=True, check=False).returncode == 0
    assert list(tmp_path.iterdir()) == []


def test_launch_reports_an_unwritable_log_path(program: Path, tmp_path: Path, run: Run) -> None:
    (tmp_path / "file").write_text("")
    result = run("launch", "--log-file", str(tmp_path / "file" / "log"))
    assert result.exit_code == 1
    assert "cannot start the router with its log at" in result.stderr


@pytest.mark.slow
def test_reset_by_force_lets_the_router_program_clean_up(program: Path, run: Run) -> None:
    program.write_text("import sys\nopen(sys.argv[0] + '.done', 'w').write(' '.join(sys.argv[1:]))\n")
    result = run("reset", "--force")
    state = program.parent / "state"
    assert (result.exit_code, result.stderr) == (0, "")
    assert f"the bridge weave, the devices of VXLAN port 6784 and the state in {state}; " in result.stdout
    assert (program.parent / "router.py.done").read_text() == "--wipe"
    program.write_text("import sys\nsys.exit('weave router: no')\n")
    assert "rules and state: weave router: no" in run("reset", "--force").stderr


def test_forced_reset_accepts_the_options_that_select_what_to_remove(program: Path, run: Run) -> None:
    program.write_text("import sys\nopen(sys.argv[0] + '.done', 'w').write(' '.join(sys.argv[1:]))\n")
    result = run("reset", "--force", "--bridge", "b7", "--vxlan-port", "7000", "--state-dir", "/s")
    assert "the bridge b7, the devices of VXLAN port 7000 and the state in /s; " in result.stdout
    assert (program.parent / "router.py.done").read_text() == "--wipe --bridge=b7 --vxlan-port=7000 --state-dir=/s"
    assert "should be a port from 1" in run("reset", "--force", "--vxlan-port", "0").stderr
    result = run("reset", "--bridge", "b7")
    assert (result.exit_code, result.stdout) == (2, "")
    assert "--bridge requires --force" in result.stderr


def test_launch_prints_the_next_steps_on_a_terminal() -> None:
    first, second = parse_settings([], {"WEAVE_PASSWORD": "hush"}), parse_settings(["192.0.2.1"], {})
    assert "`weave launch THIS-HOST` with the same password" in lifecycle._format_post_launch_advice(first)
    assert "weave launch" not in lifecycle._format_post_launch_advice(second)
    assert "`weave attach CONTAINER`" in lifecycle._format_post_launch_advice(second)


def test_reset_fails_if_rules_remain_in_the_host_firewall(
    run: Run, socket_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def wipe(*_words: object, **_options: object) -> subprocess.CompletedProcess[str]:
        socket_path.with_name("reset-error").write_text("cannot remove weave's rules")
        return subprocess.CompletedProcess([], 0)

    monkeypatch.setattr(subprocess, "run", wipe)
    done = run("reset", "--force")
    assert (done.exit_code, done.stderr) == (1, "weave: cannot remove weave's rules\n")


def test_reset_deletes_the_password_that_launch_has_generated(program: Path, run: Run) -> None:
    program.write_text("")
    with_default_password([], os.environ)
    password = program.parent / "state" / "password"
    assert password.exists()
    assert run("reset", "--force").stderr == f"removed {password}\n"
    assert not password.exists()


@pytest.mark.parametrize(
    ("socket", "state_dir", "is_removed"),
    [(DEFAULT_SOCKET, STATE, True), ("/run/lab.sock", STATE, False), (DEFAULT_SOCKET, "/nonexistent", False)],
)
def test_only_a_reset_of_the_hosts_router_disables_the_service(
    socket: str, state_dir: str, is_removed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps: list[object] = []
    monkeypatch.setattr(lifecycle, "router_client", lambda: Client(socket))
    monkeypatch.setattr(files, "disable_service", lambda stop: steps.append(stop) or ())
    monkeypatch.setattr(files, "remove_credentials", lambda _root, path: steps.append(path) or ())
    lifecycle._remove_membership([f"--state-dir={state_dir}"], is_running=False)
    assert (True in steps, PASSWORD in steps) == (is_removed, is_removed)
