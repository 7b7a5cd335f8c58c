"""`weave logs` finds the router's log."""

import os
from pathlib import Path

import pytest

from tests.unit.cli.conftest import Run
from weave.api.client import Client
from weave.cli.diagnosis import logs
from weave.cli.diagnosis.logs import find_log_command, log_command_for_cgroup
from weave.errors import LocalError
from weave.system.router_command import SERVICE

ID = "c0" * 32


@pytest.mark.parametrize(
    ("cgroup", "stderr", "command"),
    [
        ("0::/system.slice/weave.service\n", "socket:[7]", "journalctl --no-pager --unit=weave.service"),
        (f"0::/system.slice/docker-{ID}.scope\n", "pipe:[7]", f"docker logs {ID}"),
        (f"0::/machine.slice/libpod-{ID}.scope/container\n", "pipe:[7]", f"podman logs {ID}"),
    ],
)
def test_the_cgroup_selects_the_log(cgroup: str, stderr: str, command: str) -> None:
    assert log_command_for_cgroup(cgroup, stderr) == command.split()


def test_a_router_in_a_terminal_has_no_log() -> None:
    with pytest.raises(LocalError, match="writes its log to /dev/pts/1"):
        log_command_for_cgroup("0::/system.slice/ssh.service\n", "/dev/pts/1")


def test_a_stopped_router_has_the_log_of_its_last_run(socket_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEAVE_STATE_DIR", str(socket_path.parent))
    with pytest.raises(LocalError, match="no router is running, and there is no log"):
        find_log_command(Client())
    socket_path.with_name("router.log").touch()
    assert find_log_command(Client()) == ["tail", str(socket_path.with_name("router.log"))]


def test_a_router_in_a_pod_is_referred_to_kubectl() -> None:
    with pytest.raises(LocalError, match="use `kubectl logs`"):
        log_command_for_cgroup(f"0::/kubepods.slice/docker-{ID}.scope\n", "pipe:[7]")


@pytest.mark.parametrize(("journal_time", "program"), [(50.0, "tail"), (150.0, "journalctl")])
def test_a_stopped_service_has_the_more_recent_of_file_and_journal(
    socket_path: Path, monkeypatch: pytest.MonkeyPatch, journal_time: float, program: str
) -> None:
    monkeypatch.setenv("WEAVE_STATE_DIR", str(socket_path.parent))
    monkeypatch.setattr(logs, "start_command", lambda _socket: SERVICE)
    monkeypatch.setattr(logs, "_last_journal_entry_time", lambda: journal_time)
    socket_path.with_name("router.log").touch()
    os.utime(socket_path.with_name("router.log"), (100, 100))
    assert find_log_command(Client())[0] == program


def test_a_missing_program_is_named(socket_path: Path, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WEAVE_STATE_DIR", str(socket_path.parent))
    monkeypatch.setenv("PATH", str(socket_path.parent))
    socket_path.with_name("router.log").touch()
    result = run("logs")
    assert (result.exit_code, "tail is not installed" in result.stderr) == (1, True)
