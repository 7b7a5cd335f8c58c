"""TCP round trips per second between two network namespaces.

Client and server share one core, so the result is the cost of the network path, not of waking another core.
"""

import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path as File
from tempfile import TemporaryDirectory

from bench.framework.harness import CannotMeasure
from bench.testbed.iperf import SLACK_S, Path
from weave.lab import kernel


@contextmanager
def echo_servers(namespaces: Sequence[str], *, cpu_time: bool) -> Iterator[Callable[[Path, float], float]]:
    """Run a server in each namespace, and provide a function that measures a path for some seconds."""
    with ExitStack() as stack:
        program = f"{stack.enter_context(TemporaryDirectory())}/round_trips"
        kernel.run("cc", "-O2", "-o", program, str(File(__file__).with_suffix(".c")))
        pinned = ("taskset", "-c", str(min(os.sched_getaffinity(0))), program)
        for namespace in namespaces:
            server = stack.enter_context(
                subprocess.Popen(kernel.inside(namespace, *pinned, "serve"), stdout=subprocess.PIPE)
            )
            stack.callback(server.kill)
            if server.stdout is None or not server.stdout.readline():
                raise CannotMeasure(f"the echo server in {namespace} did not start")

        def per_second(path: Path, seconds: float) -> float:
            rate, cpu_rate = subprocess.check_output(
                kernel.inside(path.client, *pinned, path.address, str(seconds)), timeout=seconds + SLACK_S
            ).split()
            return float(cpu_rate if cpu_time else rate)

        yield per_second
