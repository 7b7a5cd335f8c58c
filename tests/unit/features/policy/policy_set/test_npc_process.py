"""A router that runs as the systemd service starts the unit of `weave-npc`."""

from pathlib import Path

import pytest

from weave.config.settings import parse_settings
from weave.errors import EnvironmentFailure
from weave.features.policy.policy_set import npc_process
from weave.system.router_command import SERVICE


async def test_the_service_starts_the_unit_and_reports_a_refusal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "systemctl").write_text('#!/bin/sh\necho "masked: $*" >&2; exit 1\n')
    (tmp_path / "systemctl").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    monkeypatch.setattr(npc_process, "start_command", lambda _socket: SERVICE)
    process = npc_process.NpcProcess(parse_settings([f"--socket={tmp_path}/weave.sock"], {}))
    with pytest.raises(EnvironmentFailure, match=r"masked: start --no-block --job-mode=fail weave-npc\.service"):
        await process.ensure_running()
