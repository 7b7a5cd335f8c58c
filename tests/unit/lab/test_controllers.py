"""A lab starts policy controllers, and waits until they enforce policy."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from weave.errors import EnvironmentFailure, LocalError
from weave.lab.controllers import restart_controller, start_controllers
from weave.lab.lab import Lab
from weave.lab.state import LabHost, lock_state


@pytest.fixture
def popen(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """Replace `Popen`, in a lab that has only a state file. Only h2 had a policy controller."""
    monkeypatch.setattr("weave.lab.state.LABS_DIR", tmp_path)
    with lock_state("lab") as state:
        state.hosts = {"h1": LabHost(1, []), "h2": LabHost(2, [], policy_dir="/policies")}
    (tmp_path / "lab/h2").mkdir()
    popen = Mock()
    monkeypatch.setattr("subprocess.Popen", popen)
    return popen


def test_a_missing_policy_directory_is_refused(popen: Mock, tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="missing is not a directory"):
        start_controllers(Lab(), tmp_path / "missing")
    popen.assert_not_called()


def test_a_reboot_restarts_only_a_controller_that_ran_before(popen: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.api.client.Client.request_json", lambda *_: {"ready": True})
    for host in ("h1", "h2"):
        restart_controller(Lab(), host)
    [call] = popen.call_args_list
    assert "weavelab-lab-h2" in call.args[0]
    assert call.args[0][-3:] == ["weave.npc", "--policy-dir", "/policies"]


def test_an_unreadable_manifest_fails_without_waiting(popen: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    statuses = [{"ready": False, "trouble": "invalid YAML", "source": {"well": False}}]
    monkeypatch.setattr("weave.api.client.Client.request_json", lambda *_: statuses.pop())
    with pytest.raises(EnvironmentFailure, match="h2 does not enforce policy: invalid YAML; see "):
        restart_controller(Lab(), "h2")


def test_an_unresponsive_controller_times_out(popen: Mock, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.lab.controllers.READY_DEADLINE_S", 0)
    with pytest.raises(EnvironmentFailure, match="the controller does not respond"):
        restart_controller(Lab(), "h2")
