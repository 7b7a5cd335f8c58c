"""`weave config`, `weave restart`, and the hint that names `weave config` on an installed host."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.unit.api.fake import FakeControl
from tests.unit.cli.conftest import Run
from weave.api import codes
from weave.cli.host import config
from weave.config import advice
from weave.config.settings import parse_settings
from weave.errors import EnvironmentFailure, LocalError
from weave.install import files
from weave.system.router_command import SERVICE

PASSWORD = "--password-file=/etc/weave/password"


@pytest.fixture
def options_file(tmp_path: Path) -> Path:
    path = tmp_path / "etc/weave/weave.env"
    path.parent.mkdir(parents=True)
    path.write_text(f"WEAVE_OPTIONS={PASSWORD} --no-dns --mtu 1300 --no-flow-cache\nWEAVE_PEERS=h2\n")
    return path


@pytest.fixture
def configure(options_file: Path, tmp_path: Path, run: Run) -> Callable:
    return lambda line: run("config", *line.split(), "--root", str(tmp_path))


@pytest.mark.parametrize(
    ("line", "options"),
    [
        ("set mtu 1400", "--no-dns --no-flow-cache --mtu=1400"),
        ("set mtu=1400", "--no-dns --no-flow-cache --mtu=1400"),
        ("set --mtu 1400 --no-flows", "--no-dns --no-flow-cache --mtu=1400 --no-flows"),
        ("set flow-cache", "--no-dns --mtu 1300 --flow-cache"),
        ("unset no-dns", "--mtu 1300 --no-flow-cache"),
        ("unset --mtu flow-cache", "--no-dns"),
        ("unset nickname", "--no-dns --mtu 1300 --no-flow-cache"),
    ],
)
def test_only_the_named_options_change(line: str, options: str, configure: Callable, options_file: Path) -> None:
    assert configure(line).exit_code == 0
    assert options_file.read_text() == f"WEAVE_OPTIONS={PASSWORD} {options}\nWEAVE_PEERS=h2\n"


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("set mtu 7", "--mtu"),
        ("set mtu banana", "weave config set: argument --mtu: invalid int value"),
        ("set mut 1400", "did you mean `mtu`?"),
        ("unset mut", "did you mean `mtu`?"),
        ("set no-flows false", "a flag takes no value"),
        ("set password secret", "all users can read"),
    ],
)
def test_an_invalid_option_changes_nothing(line: str, message: str, configure: Callable, options_file: Path) -> None:
    before = options_file.read_text()
    result = configure(line)
    assert (result.exit_code != 0, message in result.stderr, options_file.read_text()) == (True, True, before)


@pytest.mark.parametrize("line", ["get", "set mtu 1200", "unset mtu"])
def test_an_overridden_line_is_reported_and_kept(line: str, configure: Callable, options_file: Path) -> None:
    first = options_file.read_text().splitlines()[0]
    options_file.write_text(options_file.read_text() + "WEAVE_OPTIONS=--no-password --mtu=1400\n")
    result = configure(line)
    assert (result.exit_code, f"systemd ignores `{first}`" in result.stderr) == (0, True)
    assert options_file.read_text().startswith(first)


def test_get_prints_the_values(configure: Callable) -> None:
    assert configure("get").stdout == "password-file /etc/weave/password\nno-dns\nmtu 1300\nno-flow-cache\n"
    assert configure("get mtu").stdout == "1300\n"
    assert json.loads(configure("get no-dns --json").stdout) == {"no-dns": True}
    assert configure("get nickname").exit_code == 1


def test_an_unknown_option_in_the_file_can_be_unset(configure: Callable, options_file: Path) -> None:
    options_file.write_text("WEAVE_OPTIONS=--bogus --no-dns\n")
    assert configure("unset bogus").exit_code == 0
    assert options_file.read_text() == "WEAVE_OPTIONS=--no-dns\n"


@pytest.mark.parametrize(
    ("data", "warning", "comment"),
    [
        (b"WEAVE_OPTIONS=--mtu=1300  # the VPN's limit\r\n", "ends in a comment", "# the VPN's limit\n"),
        (b"export WEAVE_OPTIONS=--mtu=1300\n", "starts with `export`", ""),
        ("WEAVE_OPTIONS=--mtu=1300\n".encode("utf-16"), "is not UTF-8", ""),
    ],
)
def test_syntax_that_systemd_misreads_is_reported_and_corrected(
    data: bytes, warning: str, comment: str, configure: Callable, options_file: Path
) -> None:
    options_file.write_bytes(data)
    result = configure("get mtu")
    assert (result.stdout, warning in result.stderr) == ("1300\n", True)
    configure("set mtu 1300")
    assert options_file.read_text() == f"{comment}WEAVE_OPTIONS=--mtu=1300\n"


def test_the_router_names_a_trailing_comment_as_the_cause() -> None:
    with pytest.raises(LocalError, match="put each comment on a line of its own"):
        parse_settings(["--mtu=1300", "#", "VPN", "h2"], {})


def test_options_are_rolled_back_if_the_router_does_not_start(
    options_file: Path, tmp_path: Path, configure: Callable, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = options_file.read_text()
    started_with = []

    def restart() -> None:
        started_with.append(options_file.read_text())
        if "1400" in started_with[-1]:
            raise EnvironmentFailure("the job failed")

    monkeypatch.setattr(config, "HOST_ROOT", tmp_path)
    monkeypatch.setenv("WEAVE_SOCKET", str(tmp_path / "weave.sock"))
    monkeypatch.setattr(files, "has_systemd", lambda _root: True)
    monkeypatch.setattr(files, "systemd_service_state", lambda: "active")
    monkeypatch.setattr(files, "restart_service", restart)
    monkeypatch.setattr(config, "check_service_start", lambda _text: None)
    assert "the previous options were restored" in configure("set mtu 1400").stderr
    assert started_with[1:] == [before]


def test_restart_refuses_a_router_that_is_not_the_service(socket_path: Path, run: Run) -> None:
    assert "not a systemd service" in run("restart").stderr


def test_advice_names_weave_config_only_on_an_installed_host(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    router.the_report["DNS"] = None
    assert "weave config" not in run("dns", "args").stderr
    monkeypatch.setattr(advice, "start_command", lambda _socket: SERVICE)
    assert "`weave config unset no-dns`" in run("dns", "args").stderr


def test_advice_unsets_the_cluster_options_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(advice, "start_command", lambda _socket: SERVICE)
    command = "`weave config unset cluster-name network-range cluster-peer`"
    remedy = codes.CLUSTER_LEFT.finding(cluster="east").remedy
    assert command in remedy
    assert not advice.config_command_hint(codes.advised_router_option("cluster-left"), "")
    assert command in advice.config_command_hint(codes.advised_router_option("cluster-split"), "")


def test_uninstall_removes_what_install_wrote(tmp_path: Path, run: Run) -> None:
    run("install", "--root", str(tmp_path))
    assert run("uninstall", "--root", str(tmp_path)).exit_code == 0
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []


def test_a_host_without_an_options_file_is_told_to_install(tmp_path: Path, run: Run) -> None:
    result = run("config", "get", "--root", str(tmp_path))
    assert (result.exit_code, "does not exist; run `weave install`" in result.stderr) == (1, True)


def test_removing_the_password_prints_warnings(configure: Callable) -> None:
    warnings = configure("unset password-file").stderr
    assert "all hosts must agree on --password-file" in warnings
    assert "without a password, any machine" in warnings


@pytest.mark.parametrize(
    ("state", "message", "calls"),
    [
        ("inactive", "the service is not running; the change applies after", []),
        ("failed", "restarted the service weave", ["restart weave"]),
    ],
)
@pytest.mark.usefixtures("socket_path")
def test_a_change_restarts_a_failed_service_but_not_a_stopped_service(
    state: str,
    message: str,
    calls: list[str],
    systemctl_calls: list[str],
    tmp_path: Path,
    configure: Callable,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(config, "HOST_ROOT", tmp_path)
    monkeypatch.setattr(files, "systemd_service_state", lambda: state)
    assert (message in configure("set mtu 1400").stdout, systemctl_calls) == (True, calls)


@pytest.mark.usefixtures("socket_path")
def test_a_host_without_systemd_gets_the_launch_command(
    tmp_path: Path, configure: Callable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(config, "HOST_ROOT", tmp_path)
    advice_line = configure("set mtu 1400").stdout.splitlines()[-1]
    assert "run `weave stop`, then `weave launch " in advice_line
    assert advice_line.endswith("--mtu=1400 h2`")


@pytest.mark.parametrize(
    ("state", "message", "calls"),
    [("active", "restarted the service weave", ["restart weave"]), ("inactive", "was not started by the service", [])],
)
@pytest.mark.usefixtures("router")
def test_restart_restarts_only_a_router_that_the_service_started(
    state: str, message: str, calls: list[str], systemctl_calls: list[str], run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(config, "start_command", lambda _socket: SERVICE)
    monkeypatch.setattr(files, "systemd_service_state", lambda: state)
    monkeypatch.setattr(config, "check_service_start", lambda: None)
    assert (message in run("restart").output, systemctl_calls) == (True, calls)


@pytest.mark.usefixtures("router")
def test_restart_keeps_a_router_that_would_not_start_again(
    options_file: Path, tmp_path: Path, systemctl_calls: list[str], run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    options_file.write_text(f"WEAVE_OPTIONS=--state-dir={tmp_path}\nWEAVE_PEERS=h2\n")
    monkeypatch.setattr("weave.install.service_check.ENVIRONMENT", options_file)
    monkeypatch.setattr(config, "start_command", lambda _socket: SERVICE)
    monkeypatch.setattr(files, "systemd_service_state", lambda: "active")
    assert ("add --no-password" in run("restart").stderr, systemctl_calls) == (True, [])


@pytest.mark.parametrize("off", ["unset password-file", "set no-password"])
@pytest.mark.parametrize("on", ["unset no-password", "set password-file /etc/weave/password"])
@pytest.mark.parametrize("options", [PASSWORD, ""])
def test_the_password_is_turned_off_explicitly(
    off: str, on: str, options: str, configure: Callable, options_file: Path
) -> None:
    options_file.write_text(f"WEAVE_OPTIONS={options}\n")
    assert "any machine that can connect to this host can join" in configure(off).stderr
    assert options_file.read_text() == "WEAVE_OPTIONS=--no-password\n"
    assert configure(on).exit_code == 0
    assert options_file.read_text() == f"WEAVE_OPTIONS={PASSWORD}\n"


def test_a_host_that_rejoins_generates_no_password(run: Run, tmp_path: Path) -> None:
    assert "needs the password of its network" in run("install", "--rejoin", "--root", str(tmp_path)).stderr
    assert not (tmp_path / "etc/weave/password").exists()
