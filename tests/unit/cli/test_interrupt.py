"""Ctrl-c ends every program without a traceback, however early it comes."""

import os
import subprocess
import sys

import pytest

from tests.scripts import read_script

CODE = read_script("processes/interrupt_imports")


@pytest.mark.slow
@pytest.mark.parametrize(
    "start",
    [
        "from weave.cli import main; main()",
        "from weave.programs import npc; npc()",
        "from weave.programs import sleeve; sleeve()",
        "import weave.router.__main__",
    ],
)
def test_ctrl_c_prints_no_traceback(start: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", CODE + start], env=os.environ, capture_output=True, text=True, check=False, timeout=30
    )
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")


@pytest.mark.slow
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change its user ID")
def test_the_sleeve_reports_that_it_needs_root() -> None:
    code = "import os; from weave.net.sleeve.standalone import main; os.geteuid = lambda: 1000; exit(main([]))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False, timeout=30)
    assert done.returncode == 1
    assert "needs root to open the TAP device; run it with sudo" in done.stderr
