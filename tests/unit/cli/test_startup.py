"""`weave status` must feel instant: what a command does not need is not imported."""

import resource
import subprocess
import sys

import pytest

from tests.unit.api.fake import FakeControl

HEAVY = {
    "trio",
    "asyncio",
    "http.client",
    "email",
    "starlette",
    "h11",
    "msgpack",
    "cryptography",
    "pyroute2",
    "prometheus_client",
    "rich",
    "logging",
}


@pytest.mark.slow
@pytest.mark.parametrize("words", [["status"], ["--help"], ["ps"], ["attach", "--help"], ["launch", "--help"]])
def test_command_imports_nothing_heavy(words: list[str], router: FakeControl) -> None:
    code = (
        "import sys, weave.cli\n"
        f"try: sys.argv[1:] = {words}; weave.cli.main()\n"
        f"finally: print(*sorted(sys.modules.keys() & {HEAVY}), file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert done.stdout
    assert done.stderr.split() == ([] if "--help" in words else ["h11"])


@pytest.mark.slow
def test_status_takes_little_more_cpu_time_than_python_itself(router: FakeControl) -> None:
    status, baseline = zip(
        *((cpu_time_s("-m", "weave", "status"), cpu_time_s("-c", "import click")) for _ in range(5)), strict=True
    )
    assert min(status) < 4 * min(baseline)


def cpu_time_s(*arguments: str) -> float:
    """Run Python, and return its CPU time. Unlike the elapsed time, it does not include waiting for a CPU."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, *arguments], stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
