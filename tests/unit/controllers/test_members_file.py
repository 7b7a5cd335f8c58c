"""The reader of `--members-file`, which admission and IPAM share."""

from pathlib import Path

from weave.api.members import Member, encode_members
from weave.controllers.members_file import MembersFile
from weave.model.names import PeerName

NODE = Member("n1", PeerName("02:00:00:00:00:01"), "key", ("192.0.2.1",), is_ready=True)


def test_an_invalid_file_is_reported_until_it_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "members.json"
    path.write_text("{")
    file = MembersFile(path)
    assert file.members is None
    assert [finding.code for finding in file.component.warnings()] == ["members-file-unreadable"]
    path.write_bytes(encode_members([NODE]))
    file.reload()
    assert file.members is not None
    assert file.members.ready_peers == {NODE.peer}
    assert not file.component.warnings()


def test_subscribers_are_notified_once_of_each_change(tmp_path: Path) -> None:
    path = tmp_path / "members.json"
    file, updates = MembersFile(path), []
    file.on_changed.subscribe(lambda: updates.append(file.members and file.members.members))
    for change in (lambda: path.write_bytes(encode_members([NODE])), path.unlink):
        change()
        file.reload()
        file.reload()
    assert updates == [(NODE,), None]
