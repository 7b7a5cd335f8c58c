"""Describe this machine and this checkout, and wait until the machine is idle."""

import os
import platform
import time
from datetime import UTC, datetime
from hashlib import sha256
from pathlib import Path

from bench.framework.harness import CannotMeasure, command_output
from bench.framework.results import Provenance

SOURCES = ("weave", "store", "requirements/runtime.txt")
HASH_DIGITS = 12
MAX_BUSY_CORES = 0.2
SAMPLE_S = 2
IDLE_TIMEOUT_S = 600


def read_provenance() -> Provenance:
    """Return the provenance of a run that starts now; raise `CannotMeasure` if no commit describes the source."""
    if changes := command_output("git", "status", "--porcelain", "--", *SOURCES, "bench", ":!bench/results.json"):
        raise CannotMeasure(f"a result names its commit; commit these changes first:\n{changes.rstrip()}")
    return Provenance(
        commit=command_output("git", "rev-parse", "--short", "HEAD").strip(),
        source_hash=sha256(command_output("git", "ls-tree", "HEAD", *SOURCES).encode()).hexdigest()[:HASH_DIGITS],
        machine=_describe_machine(),
        date=f"{datetime.now(UTC):%Y-%m-%d}",
    )


def wait_until_idle() -> None:
    """Wait until other processes leave the CPUs alone; raise `CannotMeasure` after the timeout."""
    for _ in range(IDLE_TIMEOUT_S // SAMPLE_S):
        before_s = _busy_seconds()
        time.sleep(SAMPLE_S)
        if (busy_cores := (_busy_seconds() - before_s) / SAMPLE_S) <= MAX_BUSY_CORES:
            return
    raise CannotMeasure(f"other processes still use {busy_cores:.1f} cores after {IDLE_TIMEOUT_S} s; stop them")


def _busy_seconds() -> float:
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def _describe_machine() -> str:
    lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    models = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    kernel = platform.release().partition("-")[0]
    return f"{len(os.sched_getaffinity(0))} cores of {next(models, platform.machine())}, Linux {kernel}"
