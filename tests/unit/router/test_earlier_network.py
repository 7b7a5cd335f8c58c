"""The record of an earlier start among the files of `weave install`."""

from pathlib import Path

import pytest

from weave.config.settings import Settings, parse_settings
from weave.install import installed_host
from weave.router import earlier_network


@pytest.fixture
def installed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Settings:
    monkeypatch.setattr(installed_host, "ENVIRONMENT", tmp_path / "weave.env")
    monkeypatch.setattr(earlier_network, "STARTED", tmp_path / "started")
    (tmp_path / "weave.env").write_text(f"WEAVE_OPTIONS=--state-dir={tmp_path}/state\n")
    return parse_settings([f"--state-dir={tmp_path}/state", "--bridge=absent0"], {})


def test_start_is_evidence_until_a_reset(installed: Settings, tmp_path: Path) -> None:
    assert earlier_network.find_previous_router_evidence(installed) == ""
    earlier_network.write_router_started_marker(installed)
    assert earlier_network.find_previous_router_evidence(installed) == str(tmp_path / "started")
    earlier_network.remove_router_started_marker(installed)
    assert earlier_network.find_previous_router_evidence(installed) == ""


def test_router_with_another_state_directory_leaves_the_record_alone(installed: Settings, tmp_path: Path) -> None:
    lab = parse_settings([f"--state-dir={tmp_path}/lab", "--bridge=absent0"], {})
    earlier_network.write_router_started_marker(installed)
    earlier_network.remove_router_started_marker(lab)
    assert (earlier_network.find_previous_router_evidence(lab), (tmp_path / "started").exists()) == ("", True)
