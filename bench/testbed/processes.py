"""Processes seen from outside: what they use, what a router imports, and a process that only imports the same."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.framework.harness import REPOSITORY, CannotMeasure
from weave.lab import kernel
from weave.lab.lab import Lab
from weave.lab.names import namespace
from weave.net.host.namespace import run_in_netns

END_DEADLINE_S = 10.0
READY_DEADLINE_S = 60.0
_TICKS = os.sysconf("SC_CLK_TCK")
_KIB_PER_MIB = 1024
_CPUCLOCK_SCHED = 2
_PF_FORKNOEXEC = 0x40
_MAPPING_START = re.compile("^[0-9a-f]+-[0-9a-f]+ ", re.MULTILINE)

RECORD = """
import atexit, sys
from pathlib import Path
atexit.register(lambda: Path(sys.argv[1]).write_text("\\n".join(list(sys.modules))))
from weave.router.__main__ import main
main(sys.argv[2:])
"""
IMPORT = """
import sys
from contextlib import suppress
from importlib import import_module
from pathlib import Path
import weave.router.__main__
for name in Path(sys.argv[1]).read_text().split():
    with suppress(ImportError):
        import_module(name)
print("ready", file=sys.stderr, flush=True)
sys.stdin.read()
"""


@dataclass(frozen=True, slots=True)
class Usage:
    """What a process has used up to a moment."""

    cpu_s: float
    """User and system time, of all its threads and of children that ended."""
    rss_mib: float
    own_mib: float
    """Its proportional share: what it has alone, and its part of what it shares."""


def usage(pid: int) -> Usage:
    """Return what a living process has used so far."""
    try:
        rollup = _fields(Path(f"/proc/{pid}/smaps_rollup").read_text())
    except OSError as exc:
        raise CannotMeasure(f"process {pid} is gone") from exc
    return Usage(cpu_seconds(pid), rollup["Rss"] / _KIB_PER_MIB, rollup["Pss"] / _KIB_PER_MIB)


def combined_pss_mib(pids: Iterable[int]) -> float:
    """Return the memory of some processes together: their anonymous memory, and each mapped file once.

    The kernel's PSS would divide a file among all hosts of a lab. The sum of RSS would count it for each process.
    """
    try:
        return sum_mappings_kib(Path(f"/proc/{pid}/smaps").read_text() for pid in pids) / _KIB_PER_MIB
    except OSError as exc:
        raise CannotMeasure(f"cannot read {exc.filename}: {exc.strerror}") from exc


def sum_mappings_kib(smaps_of_processes: Iterable[str]) -> int:
    """Add the anonymous pages of all mappings, and the file pages of the largest mapping of each part of a file."""
    anonymous_kib = 0
    file_kib: Counter[tuple[str, ...]] = Counter()
    for smaps in smaps_of_processes:
        for mapping in _MAPPING_START.split(smaps)[1:]:
            sizes = _fields(mapping.partition("VmFlags:")[0])
            offset_device_inode = tuple(mapping.split(maxsplit=4)[1:4])
            anonymous_kib += sizes["Anonymous"]
            file_kib[offset_device_inode] = max(file_kib[offset_device_inode], sizes["Rss"] - sizes["Anonymous"])
    return anonymous_kib + file_kib.total()


def has_called_exec(pid: int) -> bool:
    """Return False for a child between `vfork` and `exec`, which reports the memory of its parent."""
    return not int(_read_stat(pid)[6]) & _PF_FORKNOEXEC


def cpu_seconds(pid: int) -> float:
    """Return the user and system time of a living process, and of its children that ended, so far."""
    return sum(map(int, _read_stat(pid)[11:15])) / _TICKS


def children_cpu_seconds(pid: int) -> float:
    """Return the CPU time of the children that a living process has reaped."""
    return sum(map(int, _read_stat(pid)[13:15])) / _TICKS


def _read_stat(pid: int) -> list[str]:
    """Return the fields of a process's `stat` file that follow its name."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError as exc:
        raise CannotMeasure(f"process {pid} is gone") from exc


def precise_cpu_seconds(pid: int) -> float:
    """Return the CPU time of a living process without its children. `cpu_seconds` has steps of 10 ms."""
    try:
        return time.clock_gettime(~pid << 3 | _CPUCLOCK_SCHED)  # the clock of clock_getcpuclockid(3)
    except OSError as exc:
        raise CannotMeasure(f"process {pid} is gone") from exc


def written_bytes(pid: int) -> int:
    """Return the bytes that a living process and its ended children have written to disks, in whole pages."""
    try:
        return _fields(Path(f"/proc/{pid}/io").read_text())["write_bytes"]
    except OSError as exc:
        raise CannotMeasure(f"cannot read the I/O counters of process {pid}: {exc.strerror}") from exc


def _fields(text: str) -> Mapping[str, int]:
    lines = (line.split() for line in text.splitlines()[1:])
    return {words[0].rstrip(":"): int(words[1]) for words in lines if len(words) > 1}


def router_command(state: Path, *options: str) -> list[str]:
    """Return the command of a router that is alone in its mesh and keeps everything below a directory."""
    return [sys.executable, "-P", "-m", "weave.router", *_router_options(state), *options]


def _router_options(state: Path) -> list[str]:
    return [
        "--state-dir",
        str(state),
        "--socket",
        str(state / "weave.sock"),
        "--no-password",
        "--nickname",
        "bench",
        "--ipalloc-init=consensus=1",
        "--docker=off",
    ]


def import_command(modules: Path) -> list[str]:
    """Return the command of a process that imports the modules listed in a file, and does nothing else."""
    return [sys.executable, "-P", "-c", IMPORT, str(modules)]


def list_modules(namespace: str, place: Path) -> Path:
    """Run a router until it is ready, and return a file that lists what it has imported by its end, in order."""
    path = place / "modules"
    command = [sys.executable, "-P", "-c", RECORD, str(path), *_router_options(place / "recorded")]
    with until_ready(command, namespace):
        pass
    if not path.exists():
        raise CannotMeasure("a router did not end in the way that says what it has imported")
    return path


@dataclass(frozen=True, slots=True)
class Ready:
    """A process that has reported ready."""

    pid: int
    seconds: float
    """From before the fork to its word."""
    cpu_s: float


@contextmanager
def until_ready(command: Sequence[str], namespace: str) -> Iterator[Ready]:
    """Start a process in a network namespace, give it when it says `ready` on standard error, end it afterwards."""
    with all_ready([command], namespace) as processes:
        yield processes[0]


@contextmanager
def all_ready(commands: Sequence[Sequence[str]], namespace: str) -> Iterator[list[Ready]]:
    """Start processes together, yield them when all have printed `ready`, and stop them afterwards."""
    with ExitStack() as stack:
        began = time.perf_counter()
        spawned = []
        for command in commands:
            process = _spawn(command, namespace)
            stack.callback(end_process, process)
            spawned.append(process)
        yield [_ready(process, began) for process in spawned]


def _ready(process: subprocess.Popen[str], began: float) -> Ready:
    """Wait for a process to be ready."""
    lines = _read_until_ready(process)
    took = time.perf_counter() - began
    if process.poll() is not None or not lines:
        raise CannotMeasure(f"process {process.args!r} ended: {(lines or ['without a word'])[-1].strip()}")
    return Ready(process.pid, took, cpu_seconds(process.pid))


def _spawn(command: Sequence[str], namespace: str) -> subprocess.Popen[str]:
    environment = {**os.environ, "PYTHONPATH": str(REPOSITORY), "PYTHONDONTWRITEBYTECODE": ""}
    with (kernel.NETNS_DIR / namespace).open("rb") as where:
        return run_in_netns(
            where.fileno(),
            lambda: subprocess.Popen(
                command,
                env=environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                text=True,
            ),
        )


def _read_until_ready(process: subprocess.Popen[str]) -> list[str]:
    assert process.stderr is not None
    lines = []
    for line in process.stderr:
        lines.append(line)
        if "ready" in line.split():
            return lines
    process.wait(END_DEADLINE_S)
    return lines


def end_process(process: subprocess.Popen[str]) -> None:
    """Ask it to end; kill it when it will not."""
    if process.poll() is None:
        process.send_signal(signal.SIGTERM)
    try:
        process.communicate(timeout=END_DEADLINE_S)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()


@contextmanager
def answering(lab: Lab, host: str, container: str, script: str, *words: str) -> Iterator[Callable[[str], float]]:
    """Run a Python script in a container of a lab; it prints a first line when it is ready, then one for each line."""
    command = kernel.inside(namespace(lab.name, host, container), sys.executable, "-c", script, *words)
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None

        def ask(what: str) -> float:
            print(what, file=process.stdin, flush=True)
            line = process.stdout.readline() if process.stdout else ""
            if not line:
                raise CannotMeasure(f"the program in {container} ended with {process.wait()}")
            return float(json.loads(line))

        try:
            process.stdout.readline()  # it is ready
            yield ask
        finally:
            process.kill()
