import os
import sys
from pathlib import Path

import pytest

from weave.diagnosis.gather.process import find_process
from weave.runtimes.podman.processes import list_podman_processes
from weave.system.linux.procfs import list_pids, read_process_file
from weave.traffic.services.publish.listeners import describe_socket_users
from weave.traffic.via.namespaces import find_namespace


def test_pids_are_sorted_by_number(tmp_path: Path) -> None:
    for name in ("10", "9", "self", "sys"):
        (tmp_path / name).mkdir()
    assert list_pids(tmp_path) == [9, 10]


def test_the_file_of_a_process_that_has_exited_raises(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        read_process_file(7, "comm", tmp_path)


def test_scans_intern_no_pid_of_an_unrelated_process(monkeypatch: pytest.MonkeyPatch) -> None:
    interned: list[str] = []
    monkeypatch.setattr(sys, "intern", lambda text: interned.append(text) or text)
    find_process("no such argument")
    list(list_podman_processes())
    describe_socket_users([0])
    find_namespace("weave", "no such forwarder")
    assert str(os.getpid()) not in interned
