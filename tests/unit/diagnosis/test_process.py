"""What /proc says of a process."""

from collections.abc import Iterator
from os import getpid

import pytest

from weave.diagnosis.gather import process


@pytest.mark.parametrize(("states", "reported"), [("R", "R"), ("DDS", "S"), ("D" * 99, "D"), ("T", "T")])
def test_a_process_waits_for_a_disk_only_if_it_does_so_for_a_while(
    states: str, reported: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen: Iterator[str] = iter(states)
    monkeypatch.setattr(process, "read_process_state", lambda pid: next(seen))
    monkeypatch.setattr(process, "INTERVAL_S", 0.0)
    assert process.read_process_facts(getpid()).state == reported
