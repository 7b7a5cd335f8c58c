"""scripts/need.sh: what it says of missing programs, and that the packages it installs start nothing."""

import os
import subprocess
from pathlib import Path

import pytest

PROJECT = Path(__file__).parents[3]
SCRIPT = (PROJECT / "scripts" / "need.sh").read_text(encoding="utf-8")
APT = """#!/bin/sh
echo "$@" >> "$LOG"
case "$*" in
    *update*) [ -e "$LOG.locked" ] && exit
              touch "$LOG.locked"; echo "E: Could not get lock /var/lib/apt/lists/lock" >&2; exit 100 ;;
    *install*) "$POLICY" some start || echo "forbidden $?" >> "$LOG"
               ln -s /x "$UNITS/multi-user.target.wants/new.service"
               ln -s /x "$UNITS/new.socket"; ln -s /dev/null "$UNITS/masked.service"; ln -s /x "$UNITS/../rc2.d/S01new"
               exit "$STATUS" ;;
esac
"""


def need(script: str, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["bash", "-c", script, "need.sh", *words],
        env={**os.environ, **variables},
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
    )


def test_prints_nothing_when_nothing_is_missing() -> None:
    done = need(SCRIPT, "sh:dash", "/bin/sh:dash")
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")


def test_names_all_that_is_missing_with_the_command_that_installs_it() -> None:
    done = need(SCRIPT.replace("$(id -u)", "1000"), "sh:dash", "no-such-b:bb", "no-such-a:aa", "/no/such:aa")
    assert done.returncode == 1
    assert done.stderr == (
        "these packages are missing: aa bb; install them as root: apt-get install --no-install-recommends aa bb\n"
    )


def test_finds_files_that_are_no_programs(tmp_path: Path) -> None:
    header = tmp_path / "header.h"
    header.touch()
    done = need(SCRIPT.replace("$(id -u)", "1000"), f"{header}:some-dev")
    assert (done.returncode, done.stderr) == (0, "")


def test_scripts_that_compile_need_the_headers_of_the_c_library() -> None:
    scripts = [path for folder in ("scripts", "deploy") for path in (PROJECT / folder).glob("*.sh")]
    compiling = {path.name: path.read_text(encoding="utf-8") for path in scripts if "cc:gcc" in path.read_text("utf-8")}
    assert compiling
    assert [name for name, text in compiling.items() if "/usr/include/stdio.h:libc6-dev" not in text] == []


@pytest.mark.slow
@pytest.mark.parametrize(("had_policy", "apt_status"), [(False, 0), (True, 0), (True, 1)])
def test_installs_once_apt_is_free_and_lets_no_service_start_now_or_at_boot(
    tmp_path: Path, had_policy: bool, apt_status: int
) -> None:
    policy, units, log, apt = (tmp_path / name for name in ("policy-rc.d", "systemd", "log", "apt-get"))
    (units / "multi-user.target.wants").mkdir(parents=True)
    (units / "multi-user.target.wants" / "old.service").symlink_to("/x")
    (tmp_path / "rc2.d").mkdir()
    (tmp_path / "rc2.d" / "S01old").symlink_to("/x")
    apt.write_text(APT)
    apt.chmod(0o755)
    if had_policy:
        policy.write_text("of the administrator")
    script = (
        SCRIPT.replace("/usr/sbin/policy-rc.d", str(policy))
        .replace("/etc/systemd", str(units))
        .replace("/etc/rc", f"{tmp_path}/rc")
        .replace("$(id -u)", "0")
        .replace("sleep 5", "sleep 0")
    )
    done = need(
        script,
        "no-such:pkg",
        PATH=f"{tmp_path}:{os.environ['PATH']}",
        LOG=str(log),
        POLICY=str(policy),
        UNITS=str(units),
        STATUS=str(apt_status),
    )
    assert (done.returncode, bool(done.stderr)) == (apt_status, bool(apt_status))
    assert [line.split()[-1] for line in log.read_text().splitlines()] == ["update", "update", "pkg", "101"]
    links = sorted(path.name for path in tmp_path.rglob("*") if path.is_symlink())
    assert links == ["K01new", "S01old", "masked.service", "old.service"]
    assert (policy.read_text() if policy.exists() else None) == ("of the administrator" if had_policy else None)
