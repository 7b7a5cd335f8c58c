"""`weave lab up --example` starts only the missing parts of the example application."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from weave.lab import example
from weave.lab.lab import Lab
from weave.lab.names import SWITCH
from weave.lab.state import LabHost, load, lock_state


@pytest.fixture
def started(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The namespaces in which programs were started, in a lab that has only a state file."""
    started: list[str] = []

    def run(_lab: Lab, host: str, name: str, **_options: object) -> None:
        with lock_state("lab") as state:
            state.hosts[host].containers.append(name)

    monkeypatch.setattr("weave.lab.state.LABS_DIR", tmp_path)
    monkeypatch.setattr("subprocess.Popen", lambda command, **_: started.append(command[3]))
    monkeypatch.setattr("weave.lab.kernel.pids_in", lambda netns: [1] if netns in started else [])
    monkeypatch.setattr("weave.lab.kernel.add_address", Mock())
    monkeypatch.setattr(example, "start_controllers", Mock())
    monkeypatch.setattr(Lab, "weave", Mock())
    monkeypatch.setattr(Lab, "run", run)
    with lock_state("lab") as state:
        state.hosts = {"h1": LabHost(1, []), "h2": LabHost(2, [])}
    return started


def test_the_containers_are_spread_over_the_hosts(started: list[str]) -> None:
    names = example.start_example(Lab())
    assert [host.containers for host in load("lab").hosts.values()] == [
        ["db-1", "api-1", "web-1", "worker-1"],
        ["cache-1", "api-2", "web-2", "report-1"],
    ]
    assert [netns.partition(".")[2] for netns in started[:-1]] == names
    assert started[-1] == f"weavelab-lab-{SWITCH}"


def test_a_second_run_starts_only_a_removed_container(started: list[str]) -> None:
    example.start_example(Lab())
    count = len(started)
    with lock_state("lab") as state:
        state.hosts["h1"].containers.remove("web-1")
    assert example.start_example(Lab()) == ["web-1"]
    assert started[count:] == ["weavelab-lab-h1.web-1"]
