"""A daemon never loads modules of two versions of one package."""

import shutil
import subprocess
import sys

import pytest

from tests.programs import PROJECT

UPGRADE = """
import pathlib, sys
from weave.system.daemon.imports import guard_imports
guard_imports()
import library.early
for path in sys.argv[2:]:
    pathlib.Path(path).write_text("version = 'a newer one'")
__import__(sys.argv[1])
"""


@pytest.mark.parametrize(
    ("module", "replaced", "is_refused"),
    [
        ("weave.ticks", [], False),
        ("weave.ticks", ["weave/__init__.py"], True),
        ("library.late", ["library/__init__.py"], True),
        ("library.late", ["weave/__init__.py"], False),
        ("colorsys", ["weave/__init__.py"], False),
    ],
)
def test_a_replaced_package_cannot_be_imported_from(tmp_path, module, replaced, is_refused):
    for name in ("weave/__init__.py", "weave/errors.py", "weave/ticks.py", "weave/system/daemon/imports.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(PROJECT / name, tmp_path / name)
    (tmp_path / "library").mkdir()
    for name in ("__init__.py", "early.py", "late.py"):
        (tmp_path / "library" / name).touch()
    command = [sys.executable, "-Sc", UPGRADE, module, *replaced]
    process = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (process.returncode, f"cannot load {module}: weave was upgraded" in process.stderr) == (
        is_refused,
        is_refused,
    )
