"""The rules of tests/conftest.py: only declared programs run, and a failed lab test does not fail the next."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests import programs, selection
from tests.scripts import read_script

LEAKING_TESTS = read_script("processes/leaking_tests")


def test_the_path_has_only_declared_programs() -> None:
    assert set(os.listdir(os.environ["PATH"])) <= programs.DECLARED | {"python3"}
    assert shutil.which("sh")


def test_an_undeclared_program_is_an_error() -> None:
    with pytest.raises(LookupError, match=r"add it to requirements/programs\.txt"):
        programs.program("perl")


def test_a_missing_program_names_the_command_that_installs_it(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(programs, "SEARCH_PATH", str(tmp_path))
    assert programs.describe_missing(["nft", "dig"]) == "not installed: dig, nft; run `make setup`"


@pytest.mark.parametrize("line", sorted(selection.SELECTED))
def test_the_selection_names_tests_that_exist(line: str) -> None:
    name, _, function = line.partition("::")
    path = programs.PROJECT / name
    assert path.exists()
    assert not function or f"def {function}(" in path.read_text()


@pytest.mark.slow
def test_a_lab_is_rebuilt_after_a_failure_and_only_then(tmp_path: Path) -> None:
    (tmp_path / "test_leaking.py").write_text(LEAKING_TESTS)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", "-o", "markers=lab\nextended"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(programs.PROJECT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout.splitlines()[-1].startswith("1 failed, 3 passed, 1 error"), done.stdout
