"""`weave forget` and `weave connect --replace` on a host with the systemd service, and on a Kubernetes node."""

from pathlib import Path

import pytest

from tests.unit.api.fake import YOU, FakeControl
from tests.unit.cli.conftest import Run
from weave.api.members import MEMBERS_FILE, Member, encode_members
from weave.cli.host import peers
from weave.install import files
from weave.system.router_command import SERVICE


@pytest.mark.parametrize("command", ["forget 192.0.2.1:6783", "connect --replace vps"])
@pytest.mark.parametrize(
    ("listed", "warning"),
    [
        ("VPS", ""),
        ("192.0.2.1 vps:6783", "will dial 192.0.2.1 again after a restart"),
        ("vps:7000", "will dial vps:7000 again after a restart"),
        ("'vps", "cannot check whether WEAVE_PEERS lists a removed peer"),
    ],
)
def test_removing_a_peer_warns_if_a_restart_restores_it(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch, command: str, listed: str, warning: str
) -> None:
    monkeypatch.setattr(peers, "start_command", lambda _socket: SERVICE)
    monkeypatch.setattr(files, "read_repaired_options", lambda _root: (f"WEAVE_PEERS={listed}\n", []))
    router.the_report["Router"]["Targets"] = ["vps:6783", *(["192.0.2.1:6783"] if "forget" in command else [])]
    done = run(*command.split())
    assert (done.exit_code, bool(done.stderr)) == (0, bool(warning))
    assert warning in done.stderr


def test_the_name_of_a_node_stands_for_its_address(
    router: FakeControl, run: Run, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("WEAVE_STATE_DIR", str(tmp_path))
    (tmp_path / MEMBERS_FILE).write_bytes(encode_members([Member("n2", YOU, "key", ("10.0.0.9", "203.0.113.9"))]))
    assert run("connect", "n2", "vps").exit_code == 0
    assert router.targets == ["10.0.0.9", "vps"]
    done = run("forget", "n2")
    assert (done.exit_code, router.targets) == (0, ["vps"])
    assert "will dial n2 again" in done.stderr
