"""The memory of processes, as the benches read it from the kernel."""

import subprocess
import sys

import pytest

from bench.testbed.processes import combined_pss_mib, has_called_exec, usage

FORKS = "import os, sys; print(os.fork() or '', flush=True); sys.stdin.read()"


def test_two_processes_count_their_shared_files_once_and_a_child_without_exec_is_recognised() -> None:
    with subprocess.Popen([sys.executable, "-c", FORKS], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        child = int(parent.stdout.readline() + parent.stdout.readline())
        parent_mib, child_mib = usage(parent.pid).rss_mib, usage(child).rss_mib
        assert combined_pss_mib([parent.pid]) == pytest.approx(parent_mib, abs=0.5)
        assert parent_mib < combined_pss_mib([parent.pid, child]) < parent_mib + child_mib
        assert (has_called_exec(parent.pid), has_called_exec(child)) == (True, False)
