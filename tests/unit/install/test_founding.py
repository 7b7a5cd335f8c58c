"""A router creates a network only at a first start that an operator has asked for, and never an open one."""

from dataclasses import fields
from pathlib import Path

import pytest

from weave.config.settings import parse_settings
from weave.errors import LocalError
from weave.install import founding
from weave.install.founding import RouterStart, check_start, default_password_file, with_default_password


def start_with(*facts: str) -> RouterStart:
    flags = {field.name: field.name in facts for field in fields(RouterStart)}
    return RouterStart(**flags | {"password_file": Path("/etc/weave/password")})


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        (["must_join"], "needs the password of its network"),
        (["has_state"], "needs the password of its network"),
        (["has_host_marker"], "needs the password of its network"),
        (["is_password_required"], "restore the file"),
        (["has_container_marker"], "state file is gone"),
        (["has_container_marker", "has_password", "must_join"], "state file is gone"),
    ],
)
def test_a_start_that_could_create_a_second_network_is_refused(facts: list[str], reason: str) -> None:
    with pytest.raises(LocalError, match=reason):
        check_start(start_with(*facts))


@pytest.mark.parametrize(
    "facts",
    [
        [],
        ["has_password", "is_password_required", "must_join"],
        ["has_password", "has_host_marker"],
        ["has_password", "has_state", "has_container_marker", "has_host_marker"],
    ],
)
def test_a_first_start_or_a_start_with_the_password_is_allowed(facts: list[str]) -> None:
    check_start(start_with(*facts))


def passwords(state_dir: Path, *arguments: str, **variables: str) -> tuple[str, ...]:
    environ = {"WEAVE_STATE_DIR": str(state_dir), **variables}
    return parse_settings(with_default_password(arguments, environ), environ).passwords


def test_the_first_host_generates_one_private_password(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (password,) = passwords(tmp_path)
    message = capsys.readouterr().err
    assert (len(password), (tmp_path / "password").stat().st_mode & 0o777) == (32, 0o600)
    assert ("To add a host" in message, password in message) == (True, False)
    (tmp_path / "weave.db").touch()
    assert passwords(tmp_path, "h2") == (password,)


@pytest.mark.parametrize(
    "arguments", [["h2"], ["--rejoin"], ["--cluster-name=a", "--network-range=10.32.0.0/11", "--cluster-peer=h2"]]
)
def test_a_joining_router_without_a_password_names_both_remedies(arguments: list[str], tmp_path: Path) -> None:
    with pytest.raises(LocalError, match=r"--password-file.*--no-password"):
        passwords(tmp_path, *arguments)
    assert list(tmp_path.iterdir()) == []


def test_a_router_with_state_and_without_a_password_is_refused(tmp_path: Path) -> None:
    (tmp_path / "weave.db").touch()
    with pytest.raises(LocalError, match="needs the password of its network"):
        passwords(tmp_path)


def test_invalid_options_generate_no_password(tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="--port 0"):
        passwords(tmp_path, "--port=0")
    assert list(tmp_path.iterdir()) == []


def test_a_symlink_to_a_missing_secret_is_not_replaced(tmp_path: Path) -> None:
    (tmp_path / "password").symlink_to(tmp_path / "secret")
    with pytest.raises(LocalError, match="cannot read the password file"):
        passwords(tmp_path)


def test_only_an_option_replaces_the_default_password(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "next").write_text("next\n")
    assert passwords(tmp_path, f"--accept-password-file={tmp_path}/next") == ("secret", "next")
    assert passwords(tmp_path, "--password=other") == passwords(tmp_path, WEAVE_PASSWORD="other") == ("other",)
    assert passwords(tmp_path, "--no-password") == ()


def test_only_the_hosts_own_router_uses_the_password_in_etc(tmp_path: Path) -> None:
    assert default_password_file([], {}) == founding.PASSWORD
    assert default_password_file(["--state-dir", "/data"], {"WEAVE_CONTAINER_MARKER": "/started"}) == founding.PASSWORD
    assert default_password_file(["--state-dir", str(tmp_path)], {}) == tmp_path / "password"
