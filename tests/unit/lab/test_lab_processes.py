"""Removing a lab leaves no process in its namespaces."""

import subprocess

import pytest

from weave.lab import kernel, lab
from weave.lab.state import start_time


def test_a_process_that_starts_during_the_removal_is_killed(monkeypatch: pytest.MonkeyPatch) -> None:
    with subprocess.Popen(["sleep", "5"]) as first, subprocess.Popen(["sleep", "5"]) as restarted:
        listings = iter([[first.pid], [restarted.pid], []])
        monkeypatch.setattr(kernel, "pids_in", lambda _: next(listings))
        lab._kill_netns_processes(["h1"])
        assert (start_time(first.pid), start_time(restarted.pid)) == (None, None)
