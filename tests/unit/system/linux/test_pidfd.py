"""pidfds work without `os.pidfd_open`."""

import os
import select
import signal
import subprocess

import pytest

from weave.system.linux.pidfd import open_pidfd, send_signal


def test_a_pidfd_signals_its_process_and_reports_the_exit() -> None:
    with subprocess.Popen(["sleep", "60"]) as child, open(open_pidfd(child.pid), "rb") as pidfd:
        was_readable = bool(select.select([pidfd], [], [], 0)[0])
        send_signal(pidfd.fileno(), signal.SIGTERM)
        assert not was_readable
        assert select.select([pidfd], [], [], 30)[0]
        assert not os.get_inheritable(pidfd.fileno())
    assert child.returncode == -signal.SIGTERM


def test_a_process_that_has_exited_has_no_pidfd() -> None:
    with subprocess.Popen(["true"]) as child:
        pass
    with pytest.raises(ProcessLookupError):
        open_pidfd(child.pid)
