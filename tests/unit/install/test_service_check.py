"""A restart is refused if the service's router would not start again."""

from pathlib import Path

import pytest

from weave.errors import LocalError
from weave.install import founding, service_check
from weave.install.service_check import check_service_start


@pytest.fixture(autouse=True)
def member_without_password(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(founding, "PASSWORD", tmp_path / "password")
    monkeypatch.setattr(founding, "STARTED", tmp_path / "started")
    monkeypatch.setattr(service_check, "UNIT_DIRECTORY", tmp_path)
    (tmp_path / "started").touch()


@pytest.mark.parametrize(
    "text", ["", "WEAVE_OPTIONS=--mtu=1400", "#WEAVE_OPTIONS=--no-password", "export WEAVE_OPTIONS=--no-password"]
)
def test_a_member_without_a_password_is_not_restarted(text: str) -> None:
    with pytest.raises(LocalError, match=r"--password-file.*--no-password"):
        check_service_start(text)


def test_a_missing_password_file_is_named(tmp_path: Path) -> None:
    with pytest.raises(LocalError, match=f"cannot read the password file {tmp_path}/lost"):
        check_service_start(f"WEAVE_OPTIONS=--password-file={tmp_path}/lost")


@pytest.mark.parametrize(
    "text", ["WEAVE_OPTIONS=--no-password", "WEAVE_PASSWORD=secret", "WEAVE_OPTIONS=--mtu=1400 \\"]
)
def test_a_service_that_may_start_is_restarted(text: str) -> None:
    check_service_start(text)


@pytest.mark.parametrize("name", ["password", "weave.service.d/secret.conf"])
def test_the_default_file_or_a_drop_in_can_set_the_password(name: str, tmp_path: Path) -> None:
    (tmp_path / "weave.service.d").mkdir()
    (tmp_path / name).write_text("Environment=WEAVE_PASSWORD=secret\n")
    check_service_start("")
