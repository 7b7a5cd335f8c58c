"""What weave asks for: of other packages, and of a host."""

import tomllib
from pathlib import Path

import pytest

from weave.errors import EnvironmentFailure
from weave.install.requirements import (
    check_architecture,
    check_kernel_version,
    check_selinux_allows_exec,
    check_sqlite_version,
)

ROOT = Path(__file__).parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]


def test_no_upper_bound_keeps_a_security_update_away() -> None:
    assert [line for line in PROJECT["dependencies"] if "<" in line or "==" in line or "~=" in line] == []


def test_an_outdated_host_gets_an_error_with_the_fix() -> None:
    with pytest.raises(EnvironmentFailure, match=r"has SQLite 3\.31\.1, and the state file needs 3\.34\.0.*; install"):
        check_sqlite_version((3, 31, 1))
    with pytest.raises(EnvironmentFailure, match=r"runs Linux 4\.19\.0-27-amd64, and weave needs 5\.4.*; update"):
        check_kernel_version("4.19.0-27-amd64")


@pytest.mark.parametrize(
    ("machine", "bits"), [("x86_64", 32), ("aarch64", 32), ("armv7l", 32), ("ppc64le", 64), ("aarch64_be", 64)]
)
def test_an_unsupported_architecture_is_refused(machine: str, bits: int) -> None:
    with pytest.raises(EnvironmentFailure, match=f"{bits}-bit Python on {machine}, and weave needs a 64-bit Python"):
        check_architecture(machine, bits)


@pytest.mark.parametrize("place", ["/root/.local/share/uv/tools/weave-network/bin/weave", "/home/me/venv/bin/weave"])
def test_selinux_keeps_systemd_out_of_home_directories(place: str) -> None:
    elsewhere = Path("/opt/weave/bin/weave")
    check_selinux_allows_exec([elsewhere, Path(place)], has_selinux=False)
    check_selinux_allows_exec([elsewhere], has_selinux=True)
    with pytest.raises(EnvironmentFailure, match=f"does not let systemd start {place}.*below /opt"):
        check_selinux_allows_exec([elsewhere, Path(place)], has_selinux=True)


@pytest.mark.parametrize("kernel", ["5.4.0", "6.1.0-40-cloud-amd64", "10.0", "unknown"])
def test_a_newer_host_is_accepted(kernel: str) -> None:
    check_kernel_version(kernel)
