import subprocess
import sys

import pytest

HEAVY = "print(sorted({'trio', 'sqlite3', 'store.sqlite'} & set(sys.modules)))"


@pytest.mark.slow
@pytest.mark.parametrize("module", ["store", "store.changes", "store.errors", "store.memory", "store.protocol"])
def test_core_modules_load_neither_trio_nor_sqlite(module: str) -> None:
    script = f"import sys, {module}; {HEAVY}"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"
