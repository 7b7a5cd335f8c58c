"""The rules of tests/conftest.py: only declared programs run, and a failed lab test does not fail the next."""

import os
import re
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


@pytest.mark.parametrize("line", sorted(set().union(*selection.SECTIONS.values())))
def test_the_selection_names_tests_that_exist(line: str) -> None:
    file, *names = line.partition("[")[0].split("::")
    path = programs.PROJECT / file
    assert path.exists()
    assert [name for name in names if not re.search(rf"(def|class) {name}\b", path.read_text())] == []


@pytest.mark.parametrize(
    ("node_id", "markers", "is_nightly"),
    [
        ("tests/lab/test_new.py::test_a", {"lab"}, False),
        ("tests/lab/test_new.py::test_a", {"exhaustive"}, True),
        ("tests/sim/test_new.py::test_a", {"exhaustive"}, False),
        ("tests/lab/kept/test_a.py::test_a", {"compat"}, False),
        ("tests/lab/kept/test_a.py::test_a", {"compat", "variant"}, True),
        ("tests/lab/kept/test_a.py::test_slow[1]", set(), False),
        ("tests/lab/kept/test_a.py::test_slow[a/b::c]", set(), True),
        ("tests/lab/kept/test_a.py::test_a[podman]", set(), True),
        ("tests/lab/kept/test_a.py::TestSlow::test_a", set(), True),
    ],
)
def test_the_most_specific_line_decides_which_tests_are_nightly(
    monkeypatch: pytest.MonkeyPatch, node_id: str, markers: set[str], is_nightly: bool
) -> None:
    file = "tests/lab/kept/test_a.py"
    sections = {
        "ci": {"tests/lab/kept", f"{file}::test_slow[1]"},
        "nightly": {f"{file}::test_slow", f"{file}[podman]", f"{file}::TestSlow"},
    }
    monkeypatch.setattr(selection, "SECTIONS", sections)
    assert selection.is_nightly(node_id, markers) == is_nightly


@pytest.mark.slow
def test_a_lab_is_rebuilt_after_a_failure_and_only_then(tmp_path: Path) -> None:
    (tmp_path / "test_leaking.py").write_text(LEAKING_TESTS)
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", "tests.conftest", "-o", "markers=lab\nextended"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(programs.PROJECT), "TESTS_TIMES": "times"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.stdout.splitlines()[-1].startswith("1 failed, 3 passed, 1 error"), done.stdout
    assert re.fullmatch(r"(\d+\.\d\d test_leaking\.py::\S+\n)+", (tmp_path / "times").read_text())
