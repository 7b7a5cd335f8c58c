"""The runner of CI and of the nightly run, and their table."""

import json
import re
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from scripts.run_parts import DAYS, Part, choose_wrapper, read_parts
from tests.programs import PROJECT

TABLE = tomllib.loads((PROJECT / ".ci/parts.toml").read_text(encoding="utf-8"))
MAX_NIGHT_MINUTES = 8 * 60
MAX_PART_MINUTES = 45
DEADLINE_S = 120


def start(directory: Path, parts: dict[str, dict[str, object]], *args: str) -> subprocess.Popen[str]:
    """Start the runner with a table of these parts, whose names begin with their section."""
    lines = ['variables = {GREETING = "hello"}']
    for name, fields in parts.items():
        entry = {"about": "a part", "minutes": 1, **fields}
        lines += [f"[{name}]", *(f"{key} = {json.dumps(value)}" for key, value in entry.items())]
    (directory / "parts.toml").write_text("\n".join(lines))
    command = [sys.executable, PROJECT / "scripts/run_parts.py", "parts.toml", *args]
    return subprocess.Popen(command, cwd=directory, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def run(directory: Path, parts: dict[str, dict[str, object]], *args: str) -> tuple[int, str]:
    with start(directory, parts, *args) as runner:
        output = runner.communicate(timeout=DEADLINE_S)[0]
    return runner.returncode, output


def read_results(output: str) -> dict[str, str]:
    return dict(re.findall(r"^(\S+) +\d +\S+ +(\w+(?: run)?) +\d+ ", output, re.MULTILINE))


def wait_for_file(name: str) -> str:
    return f"timeout 60 sh -c 'until [ -e {name} ]; do sleep 0.05; done'"


@pytest.mark.slow
def test_a_failure_stops_neither_its_part_nor_the_run(tmp_path: Path) -> None:
    parts = {
        "ci.bad": {"run": "echo 'FAILED tests/test_a.py::test_b - assert 0'; exit 3\necho continued"},
        "ci.good": {"run": "echo '1 passed in 0.1s' >&2", "stage": 2},
    }
    status, output = run(tmp_path, parts)
    assert (status, read_results(output)) == (1, {"bad": "FAILED", "good": "passed"})
    assert output.splitlines()[-1].startswith("FAILED in ")
    assert {"1 passed in 0.1s", "[bad] FAILED tests/test_a.py::test_b - assert 0"} <= set(output.splitlines())
    assert {"[bad] exit status 3", "continued"} <= set((tmp_path / "build/ci/bad.log").read_text().splitlines())


@pytest.mark.slow
def test_a_failure_in_another_lane_fails_the_run(tmp_path: Path) -> None:
    parts = {"ci.good": {"run": "true"}, "ci.bad": {"run": "echo reason; false", "lane": "other", "nice": 19}}
    status, output = run(tmp_path, parts)
    assert (status, read_results(output)) == (1, {"good": "passed", "bad": "FAILED"})
    assert "reason" in output.splitlines()


@pytest.mark.slow
def test_lanes_run_concurrently_and_stages_in_order(tmp_path: Path) -> None:
    parts = {
        "ci.last": {"run": "test -e side_ended", "stage": 2},
        "ci.first": {"run": f"touch first; {wait_for_file('side')} && touch first_ended"},
        "ci.second": {"run": "test -e first_ended"},
        "ci.side": {"run": f"touch side; {wait_for_file('first')} && sleep 1 && touch side_ended", "lane": "side"},
    }
    status, output = run(tmp_path, parts)
    assert (status, read_results(output)) == (0, dict.fromkeys(("last", "first", "second", "side"), "passed"))


@pytest.mark.slow
def test_a_part_continues_until_its_last_stage(tmp_path: Path) -> None:
    parts = {
        "ci.build": {"run": f"{wait_for_file('second')} && sleep 1 && touch built", "lane": "side", "last_stage": 2},
        "ci.first": {"run": "true"},
        "ci.second": {"run": "touch second", "stage": 2},
        "ci.third": {"run": "test -e built", "stage": 3},
    }
    status, output = run(tmp_path, parts)
    assert (status, read_results(output)) == (0, dict.fromkeys(("build", "first", "second", "third"), "passed"))


@pytest.mark.slow
def test_a_named_part_runs_alone_with_the_variables_and_prints_its_slowest_tests(tmp_path: Path) -> None:
    command = r'printf "9.00 $GREETING\n10.00 skips $TESTS_FORBID_SKIPS\n" >> "$TESTS_TIMES"'
    parts = {"ci.one": {"run": "false"}, "nightly.one": {"run": command}, "nightly.two": {"run": "false"}}
    status, output = run(tmp_path, parts, "--nightly", "one")
    assert (status, read_results(output)) == (0, {"one": "passed"})
    assert "[one]   10.00 s  skips 1\n[one]    9.00 s  hello\n" in output


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_run_waits_for_the_cleanup_and_prints_the_table(tmp_path: Path, number: signal.Signals) -> None:
    long = "trap 'sleep 0.3; touch cleaned; exit 0' INT; echo started; for _ in $(seq 600); do sleep 0.1; done"
    with start(tmp_path, {"ci.long": {"run": long}, "ci.next": {"run": "true"}}) as runner:
        assert "started\n" in iter(runner.stdout.readline, "")
        runner.send_signal(number)
        output = runner.communicate(timeout=DEADLINE_S)[0]
    assert (runner.returncode, read_results(output)) == (1, {"long": "interrupted", "next": "not run"})
    assert (tmp_path / "cleaned").exists()


@pytest.mark.slow
def test_an_unknown_part_is_refused_and_the_matrix_has_no_preparation(tmp_path: Path) -> None:
    parts = {"ci.setup": {"run": "true", "prepares": True}, "ci.lint": {"run": "true"}}
    status, output = run(tmp_path, parts, "lint", "lnit")
    assert (status, output.splitlines()[-1]) == (2, ".ci/run: error: unknown part 'lnit'; choose from: setup lint")
    assert run(tmp_path, parts, "--json") == (0, '["lint"]\n')


def test_only_the_stage_of_the_guest_leaves_the_last_core_free() -> None:
    parts = [Part("guest", "", 1, "", lane="guest"), Part("beside", "", 1, ""), Part("later", "", 1, "", stage=2)]
    assert [choose_wrapper(part, parts, [0, 2, 5]) for part in parts] == [[], ["taskset", "--cpu-list", "0,2"], []]
    assert choose_wrapper(parts[1], parts, [0]) == []


def test_lint_and_make_test_come_first() -> None:
    parts = read_parts(TABLE["ci"])
    stage = max(parts["lint"].stage, parts["test"].stage)
    early = {part.name for part in parts.values() if part.stage <= stage and not part.prepares}
    assert early == {"docs", "lint", "test"}


def test_every_nightly_part_runs_within_a_week() -> None:
    assert {name for day in DAYS for name in read_parts(TABLE["nightly"], day)} == set(TABLE["nightly"])


@pytest.mark.parametrize("day", DAYS)
def test_a_night_takes_at_most_eight_hours(day: str) -> None:
    minutes = [part.minutes for part in read_parts(TABLE["nightly"], day).values()]
    assert sum(minutes) <= MAX_NIGHT_MINUTES
    assert max(minutes) <= MAX_PART_MINUTES
