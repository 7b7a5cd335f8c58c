"""The hosts file of a container."""

from pathlib import Path

import pytest

from weave.cli.containers.attach import add_hosts_entries, rewrite_hosts_file
from weave.errors import LocalError

BEFORE = "127.0.0.1\tlocalhost\n172.17.0.2\tweb\n"
AFTER = BEFORE + "# begin weave\n10.32.0.5\tweb.weave.local web\n10.1.1.1\tdb\n# end weave\n"


def test_entries_are_added_in_a_block() -> None:
    assert add_hosts_entries(BEFORE, ["10.32.0.5"], ["web.weave.local"], ["db:10.1.1.1"]) == AFTER


def test_block_is_replaced_not_repeated() -> None:
    assert add_hosts_entries(AFTER, ["10.32.0.5"], ["web.weave.local"], ["db:10.1.1.1"]) == AFTER
    assert add_hosts_entries(AFTER, ["10.32.0.5"], [], []) == BEFORE


@pytest.mark.parametrize("extra", ["db", ":10.1.1.1", "db:here"])
def test_an_invalid_extra_host_is_rejected(extra: str) -> None:
    with pytest.raises(LocalError):
        add_hosts_entries(BEFORE, [], [], [extra])


def test_file_is_rewritten_in_place(tmp_path: Path) -> None:
    path = tmp_path / "hosts"
    path.write_text(BEFORE)
    inode = path.stat().st_ino
    rewrite_hosts_file(str(path), ["10.32.0.5"], ["web.weave.local"], ["db:10.1.1.1"])
    assert (path.read_text(), path.stat().st_ino) == (AFTER, inode)


def test_file_that_cannot_be_rewritten_is_reported(tmp_path: Path) -> None:
    with pytest.raises(LocalError, match="attached, but its hosts file"):
        rewrite_hosts_file(str(tmp_path / "none"), [], [], [])
