"""An installed host keeps its password if systemd drops the options."""

from pathlib import Path

import pytest

from weave.config.settings import parse_settings
from weave.errors import LocalError
from weave.install.installed_host import default_password_arguments

OPTIONS = "WEAVE_OPTIONS=--password-file=/etc/weave/password\n"


@pytest.fixture
def etc(tmp_path: Path) -> Path:
    directory = tmp_path / "etc/weave"
    directory.mkdir(parents=True)
    (directory / "weave.env").touch()
    (directory / "password").write_text("secret\n")
    return directory


def passwords(root: Path, *arguments: str, **environ: str) -> tuple[str, ...]:
    return parse_settings([*default_password_arguments(arguments, environ, root), *arguments], environ).passwords


@pytest.mark.usefixtures("etc")
def test_only_an_option_replaces_the_installed_password(tmp_path: Path) -> None:
    assert passwords(tmp_path, "--mtu=1400", "h2") == ("secret",)
    assert passwords(tmp_path, "--password=other") == passwords(tmp_path, WEAVE_PASSWORD="other") == ("other",)
    assert passwords(tmp_path, "--no-password") == ()
    with pytest.raises(LocalError, match="--no-password cannot be combined"):
        passwords(tmp_path, "--no-password", "--password=other")


def test_a_host_that_is_not_installed_has_no_default_password(etc: Path, tmp_path: Path) -> None:
    (etc / "weave.env").unlink()
    assert passwords(tmp_path) == ()


@pytest.mark.parametrize(
    "content",
    [f"export {OPTIONS}".encode(), OPTIONS.encode("utf-8-sig"), OPTIONS.encode("utf-16"), b"#\rWEAVE_PASSWORD=x"],
)
def test_the_router_does_not_start_if_a_dropped_password_has_no_default(
    content: bytes, etc: Path, tmp_path: Path
) -> None:
    (etc / "password").unlink()
    (etc / "weave.env").write_bytes(content)
    with pytest.raises(LocalError, match="cannot read the password file"):
        passwords(tmp_path)


def test_a_host_that_has_joined_an_open_network_stays_open(etc: Path, tmp_path: Path) -> None:
    (etc / "password").unlink()
    (etc / "weave.env").write_text(f"#{OPTIONS}WEAVE_OPTIONS=--bgp=192.0.2.1,as=1,password-file=/x\n")
    assert default_password_arguments([], {}, tmp_path) == []
