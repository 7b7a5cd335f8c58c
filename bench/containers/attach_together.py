"""How many containers a second join a network when many start at once, as on a node after a reboot."""

import re
import subprocess
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from bench.framework.harness import CannotMeasure
from weave.lab import kernel
from weave.net.host.namespace import run_in_netns

DEADLINE_S = 60.0


def together(host: str, program: Path, environments: Sequence[dict[str, str]], configuration: str) -> float:
    """Start a plugin once with each environment, all at the same time; return the containers per second."""
    with (kernel.NETNS_DIR / host).open("rb") as where, tempfile.TemporaryFile("w+") as output:
        took, failed = run_in_netns(where.fileno(), lambda: _run(program, environments, configuration, output.fileno()))
        if failed:
            output.seek(0)
            error = re.search(r'"msg": ".*?"', output.read())
            raise CannotMeasure(
                f"{failed} of {len(environments)} requests to {program.name} failed: "
                f"{error[0] if error else 'without a word'}"
            )
    return len(environments) / took


def _run(program: Path, environments: Sequence[dict[str, str]], configuration: str, output: int) -> tuple[float, int]:
    """Return the seconds from before the first fork until the last process has ended, and how many failed."""
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(configuration)
        file.flush()
        began, processes = time.perf_counter(), []
        for environment in environments:
            with open(file.name, "rb") as source:
                processes.append(
                    subprocess.Popen([program], env=environment, stdin=source, stdout=output, stderr=output)
                )
        failed = sum(process.wait(DEADLINE_S) != 0 for process in processes)
        return time.perf_counter() - began, failed
