"""What weave asks for: of other packages, and of a host."""

import tomllib
from pathlib import Path

import pytest

from weave.errors import EnvironmentFailure
from weave.install.requirements import check_selinux, check_versions

ROOT = Path(__file__).parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]


def test_no_upper_bound_keeps_a_security_update_away() -> None:
    assert [line for line in PROJECT["dependencies"] if "<" in line or "==" in line or "~=" in line] == []


@pytest.mark.parametrize(
    ("sqlite", "kernel", "complaint"),
    [
        (
            (3, 34, 1),
            "5.14.0-503.el9",
            "this Python has SQLite 3.34.1, and the state file needs 3.37.0 or newer; install",
        ),
        ((3, 37, 0), "4.19.0-27-amd64", "this host runs Linux 4.19.0-27-amd64, and weave needs 5.4 or newer; update"),
    ],
)
def test_an_outdated_host_gets_an_error_with_the_fix(sqlite: tuple[int, ...], kernel: str, complaint: str) -> None:
    with pytest.raises(EnvironmentFailure) as failure:
        check_versions(sqlite, kernel)
    assert str(failure.value).startswith(complaint)


@pytest.mark.parametrize("place", ["/root/.local/share/uv/tools/weave-network/bin/weave", "/home/me/venv/bin/weave"])
def test_selinux_keeps_systemd_out_of_home_directories(place: str) -> None:
    elsewhere = Path("/opt/weave/bin/weave")
    check_selinux([elsewhere, Path(place)], has_selinux=False)
    check_selinux([elsewhere], has_selinux=True)
    with pytest.raises(EnvironmentFailure, match=f"does not let systemd start {place}.*below /opt"):
        check_selinux([elsewhere, Path(place)], has_selinux=True)


@pytest.mark.parametrize("kernel", ["5.4.0", "6.1.0-40-cloud-amd64", "10.0", "unknown"])
def test_a_newer_host_is_accepted(kernel: str) -> None:
    check_versions((3, 40, 1), kernel)
