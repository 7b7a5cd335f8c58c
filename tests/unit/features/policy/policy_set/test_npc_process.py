"""The router starts and removes `weave-npc`, and reports failures."""

from pathlib import Path

import pytest
import trio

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


@pytest.fixture
def failing_npc(tmp_path, monkeypatch):
    python = tmp_path / "python"
    python.write_text('#!/bin/sh\necho "nft is not installed" >&2; exit 3\n')
    python.chmod(0o755)
    monkeypatch.setattr("sys.executable", str(python))
    monkeypatch.delenv("NOTIFY_SOCKET", raising=False)
    return npc_process.NpcProcess(parse_settings([f"--socket={tmp_path}/weave.sock"], {}))


async def test_the_exit_status_of_a_failed_start_is_reported(failing_npc):
    async def supervise():
        while True:
            await failing_npc.ensure_running()
            await trio.sleep(0.01)

    with trio.fail_after(30), pytest.raises(EnvironmentFailure, match="exited with status 3"):
        await supervise()
    await failing_npc.abort_start()


async def test_a_failed_removal_names_its_cause(failing_npc):
    with pytest.raises(EnvironmentFailure, match="cannot remove the policy rules: nft is not installed"):
        await failing_npc.remove()
