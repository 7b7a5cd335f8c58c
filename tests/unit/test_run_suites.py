"""The summary and the exit status of `make test`."""

import subprocess
import sys
from pathlib import Path

import pytest

from scripts.run_suites import Suite
from tests.programs import PROJECT

MAKEFILE = """
good: ; @echo '.s [100%]'; echo 'SKIPPED [1] a.py:1: no WireGuard'; echo '=== 2 passed, 1 skipped in 0.1s ==='
bad: ; @echo 'E  assert False'; echo '1 failed, 3 passed, 1 error in 0.1s'; false
crash: ; @echo 'ImportError'; false
"""


@pytest.mark.parametrize(
    ("target", "status", "detail", "summary"),
    [
        ("bad", 1, "assert False", "test: 5 passed, 2 failed, 1 skipped"),
        ("crash", 1, "FAILED (second)", "test: 2 passed, 0 failed, 1 skipped"),
        (None, 0, "no WireGuard", "test: 2 passed, 0 failed, 1 skipped"),
    ],
)
def test_the_summary_adds_up_all_suites(tmp_path: Path, target, status, detail, summary) -> None:
    (tmp_path / "Makefile").write_text(MAKEFILE)
    suites = ["--suite", "first", "good", *(["--suite", "second", target] if target else [])]
    command = [sys.executable, PROJECT / "scripts/run_suites.py", *suites]
    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout.splitlines()[-1]) == (status, summary)
    assert detail in result.stdout


def test_the_progress_of_few_tests_is_counted_before_pytest_prints_it(tmp_path: Path) -> None:
    log = tmp_path / "test-labs.log"
    log.write_text("created: 5/5 workers\n5 workers [200 items]\n\n" + "." * 72 + " [ 36%]\n..F.....")
    assert Suite("labs", log, process=None).describe_progress() == "labs 40%"
