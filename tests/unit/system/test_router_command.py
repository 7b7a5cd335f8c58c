from pathlib import Path

import pytest

from weave.defaults import DEFAULT_SOCKET
from weave.system import router_command as starting


@pytest.mark.parametrize(
    ("has_options", "has_systemd", "socket", "command"),
    [
        (True, True, DEFAULT_SOCKET, "systemctl start weave"),
        (True, True, "/run/another.sock", "weave launch"),
        (True, False, DEFAULT_SOCKET, "weave launch"),
        (False, True, DEFAULT_SOCKET, "weave launch"),
    ],
)
def test_a_service_is_started_as_one(
    has_options: bool, has_systemd: bool, socket: str, command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(starting, "SERVICE_OPTIONS", str(tmp_path if has_options else tmp_path / "none"))
    monkeypatch.setattr(starting, "SYSTEMD", str(tmp_path if has_systemd else tmp_path / "none"))
    assert starting.start_command(socket) == command


def test_an_unconfigured_package_is_installed_or_joined(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    options = tmp_path / "weave.env"
    monkeypatch.setattr(starting, "SERVICE_OPTIONS", str(options))
    monkeypatch.setattr(starting, "SYSTEMD", str(tmp_path))
    monkeypatch.setattr(starting, "PACKAGED_UNIT", str(tmp_path))
    assert "`weave join HOST`" in starting.start_advice()
    options.touch()
    monkeypatch.setattr(starting, "START_MARKER", str(tmp_path / "started"))
    monkeypatch.setattr(starting, "PASSWORD_FILE", str(tmp_path / "password"))
    assert "this host is in no network" in starting.start_advice(), "as after `weave reset`"
    (tmp_path / "password").touch()
    assert starting.start_advice() == "start the router with `systemctl start weave`"
