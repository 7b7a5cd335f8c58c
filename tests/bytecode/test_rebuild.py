"""Rebuild the flow cache's bytecode from its C source. `make test-bytecode` installs clang, and runs these tests."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.lab.world import LAB
from tests.programs import MACHINE_PATH, PROJECT
from weave.features.flows.cache.kernel import BYTECODE, BpfFlowCache

pytestmark = LAB


@pytest.fixture(scope="module")
def rebuilt(tmp_path_factory: pytest.TempPathFactory) -> Path:
    output = tmp_path_factory.mktemp("bytecode") / BYTECODE.name
    subprocess.run(
        [sys.executable, PROJECT / "scripts/bytecode.py", output], check=True, env={**os.environ, "PATH": MACHINE_PATH}
    )
    return output


def test_the_kernel_accepts_the_rebuilt_programs(rebuilt: Path) -> None:
    BpfFlowCache(rebuilt).close()


def test_the_same_compiler_reproduces_the_shipped_bytecode(rebuilt: Path) -> None:
    shipped, built = (json.loads(path.read_text()) for path in (BYTECODE, rebuilt))
    if shipped["compiler"] != built["compiler"]:
        pytest.skip(f"the machine lacks {shipped['compiler']}, which compiled the shipped bytecode")
    assert built == shipped
