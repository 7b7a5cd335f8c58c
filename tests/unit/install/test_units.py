"""The units of plain hosts start our programs with options that exist."""

import subprocess
from pathlib import Path

import pytest

from weave.config.settings import parse_settings

UNITS = Path(__file__).parents[3] / "weave" / "install" / "systemd"


def command(unit: str) -> list[str]:
    """Return the words that a unit starts, with what the service manager would put in."""
    text = (UNITS / unit).read_text().replace("\\\n", "")
    [line] = [line for line in text.splitlines() if line.startswith("ExecStart=")]
    words = line.removeprefix("ExecStart=").replace("%S", "/var/lib").replace("%t", "/run").split()
    return [word for word in words if not word.startswith("$")]


def test_the_router_of_a_unit_uses_the_default_paths() -> None:
    program, verb, *options = command("weave.service")
    settings = parse_settings(options, {})
    assert (program, verb) == ("/opt/weave/bin/weave", "router")
    assert settings == parse_settings([], {})


@pytest.mark.parametrize("unit", ["weave.service", "weave-npc.service"])
def test_units_are_tried_again_for_ever_watched_and_run_from_home_directories(unit: str) -> None:
    lines = (UNITS / unit).read_text().splitlines()
    assert {"StartLimitIntervalSec=0", "Restart=always", "WatchdogSec=60", "ProtectHome=read-only"} <= set(lines)
    assert not any(line.startswith("ProtectClock=") for line in lines), "systemd 245 to 251 hides /dev/net/tun with it"


@pytest.mark.slow
@pytest.mark.needs("systemd-analyze")
def test_systemd_understands_every_line_of_the_units(tmp_path: Path) -> None:
    units = [tmp_path / unit.name for unit in UNITS.glob("*.service")]
    for unit in units:  # it also checks that the program exists
        unit.write_text((UNITS / unit.name).read_text().replace("/opt/weave/bin/weave", "/bin/true #"))
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", "--recursive-errors=no", *units],
        capture_output=True,
        text=True,
        check=False,
        timeout=60,
    )
    assert (len(units), done.returncode, done.stderr) == (2, 0, "")


def test_without_its_environment_file_the_router_does_not_start() -> None:
    lines = (UNITS / "weave.service").read_text().splitlines()
    assert {"AssertPathExists=/etc/weave/weave.env", "EnvironmentFile=/etc/weave/weave.env"} <= set(lines)


def test_the_sleeve_that_the_router_starts_may_go_first() -> None:
    text = (UNITS / "weave.service").read_text().replace("\\\n", "")
    [line] = [line for line in text.splitlines() if line.startswith("CapabilityBoundingSet=")]
    assert "CAP_SYS_NICE" in line.split(), "without it a priority above 0 is refused, and the sleeve goes on without"


def test_the_environment_file_holds_what_the_units_put_in() -> None:
    given = {line.partition("=")[0] for line in (UNITS / "weave.env").read_text().splitlines() if "=" in line}
    used = {
        word[1:] for unit in UNITS.glob("*.service") for word in unit.read_text().split() if word.startswith("$WEAVE_")
    }
    assert used == given
