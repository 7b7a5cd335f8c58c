"""`weave demo` is the first command that a new user runs."""

import json
import subprocess
import sys

import pytest

from tests.lab.world import LAB
from weave.lab.demo import LAB as LAB_OF_DEMO
from weave.lab.lab import ETC_NETNS, all_labs
from weave.lab.names import PREFIX
from weave.lab.state import is_lab_name_reserved

pytestmark = [*LAB, pytest.mark.exhaustive]


def test_every_step_of_the_demo_passes_and_nothing_is_left() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "weave", "demo", "--json"], capture_output=True, text=True, timeout=110, check=False
    )
    result = json.loads(done.stdout)
    assert [step for step in result["steps"] if not step["ok"]] == [], done.stderr
    assert (done.returncode, result["ok"], len(result["steps"])) == (0, True, 10)
    assert [name for name in all_labs() if name.startswith(LAB_OF_DEMO) and not is_lab_name_reserved(name)] == []
    assert [name for name in ETC_NETNS.glob(f"{PREFIX}{LAB_OF_DEMO}-h*") if not is_lab_name_reserved(LAB_OF_DEMO)] == []
