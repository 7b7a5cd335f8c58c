"""Measure branch coverage in each Python process that has this directory on its PYTHONPATH (`make coverage`).

A process saves its data when it exits, replaces itself or gets SIGTERM. Labs end most routers with SIGKILL, which a
process cannot handle. So `os.kill` first sends a measured process `SAVE_AND_DIE`: the process saves its data and kills
itself, without running any cleanup.
"""

import _thread
import os
import select
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import coverage

ROOT = Path(__file__).resolve().parents[2]
SAVE_AND_DIE = signal.SIGRTMIN + 7
SAVE_DEADLINE_MS = 10_000

_kill = os.kill
_start_new_thread = _thread.start_new_thread


def start() -> None:
    """Start measuring this process."""
    measurement = coverage.Coverage(
        data_file=ROOT / "build/coverage/data",
        data_suffix=True,
        auto_data=True,
        branch=True,
        include=[f"{ROOT}/weave/*", f"{ROOT}/store/*"],  # with `source`, each process would search for unused files
        config_file=False,
    )
    measurement.set_option("run:sigterm", True)
    measurement.set_option("run:patch", ["_exit", "execv"])
    measurement.set_option("run:disable_warnings", ["no-data-collected"])
    measurement.start()

    def save_and_die(*_: object) -> None:
        try:
            measurement.save()
        finally:
            _kill(os.getpid(), signal.SIGKILL)

    signal.signal(SAVE_AND_DIE, save_and_die)
    os.kill = _kill_after_saving
    _thread.start_new_thread = _start_measured_thread


def _kill_after_saving(pid: int, number: int) -> None:
    if number != signal.SIGKILL or not _can_save(pid):
        _kill(pid, number)
        return
    with suppress(ProcessLookupError), open(os.pidfd_open(pid), "rb", buffering=0) as process:
        exited = select.poll()
        exited.register(process, select.POLLIN)
        signal.pidfd_send_signal(process.fileno(), SAVE_AND_DIE)
        exited.poll(SAVE_DEADLINE_MS)
        signal.pidfd_send_signal(process.fileno(), signal.SIGKILL)


def _can_save(pid: int) -> bool:
    """Return whether a process is this Python, handles `SAVE_AND_DIE`, and is not stopped."""
    try:
        is_python = os.path.samefile(f"/proc/{pid}/exe", sys.executable)
        lines = Path(f"/proc/{pid}/status").read_text(errors="replace").splitlines()
    except OSError:
        return False
    status = {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}
    handles_signal = int(status["SigCgt"], 16) & 1 << (SAVE_AND_DIE - 1)
    return is_python and bool(handles_signal) and not status["State"].startswith("T")


def _start_measured_thread(function: Callable[..., object], args: tuple[object, ...]) -> int:
    """Start a low-level thread with tracing, as `threading` does. Jobs in network namespaces run on such threads."""

    def run() -> None:
        sys.settrace(threading.gettrace())
        function(*args)

    return _start_new_thread(run, ())


start()
