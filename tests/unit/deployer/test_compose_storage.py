"""The scripts that copy data, with this machine's tar."""

import os
import shutil
from pathlib import Path

import pytest

from tests.unit.deployer.conftest import write
from tests.unit.deployer.file_trees import describe_tree, fill_tree
from weave.deployer.compose.data.moves import Storage
from weave.deployer.compose.data.storage import Disk
from weave.deployer.compose.state import FILLED, MISSING
from weave.deployer.ssh import OperatorShell
from weave.errors import EnvironmentFailure
from weave.lab.userns import is_privileged


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Disk:
    write(tmp_path / "bin/docker", "#!/bin/sh\nexit 1\n", 0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:{os.environ['PATH']}")
    shell = OperatorShell()
    return Disk(shell, shell.perform)


def stage(disk: Disk, old: Path, new: Path) -> Storage:
    original = disk.survey({"old": str(old)}, (), is_host=False).sources["old"]
    disk.receive(str(new), disk.send(original.path))
    return original


@pytest.mark.skipif(not is_privileged(), reason="only root can set owners and capabilities")
@pytest.mark.parametrize("entry", [".", "program"])
def test_a_copy_keeps_owners_modes_xattrs_and_holes(disk: Disk, tmp_path: Path, entry: str) -> None:
    fill_tree(tmp_path / "old")
    (old := tmp_path / "link").symlink_to(tmp_path / "old" / entry)
    new = tmp_path / "it's $new/-data"
    original = stage(disk, old, new)
    assert (disk.checksum(original), new.exists()) == (disk.checksum(original, staged_for=str(new)), False)
    disk.install(original, str(new), "")
    assert (describe_tree(new), list(new.parent.iterdir())) == (describe_tree(old.resolve()), [new])


def test_a_retired_copy_is_set_aside_and_a_partial_copy_is_replaced(disk: Disk, tmp_path: Path) -> None:
    old, new, aside = tmp_path / "old", tmp_path / "new", tmp_path / "aside"
    write(new / "retired", "")
    deleted = write(old / "deleted", "")
    stage(disk, old, new)
    deleted.rename(old / "current")
    disk.install(stage(disk, old, new), str(new), str(aside))
    assert (os.listdir(new), os.listdir(aside)) == (["current"], ["retired"])


@pytest.mark.parametrize("change", ["byte", "mode", "name"])
def test_the_checksum_notices_a_change(disk: Disk, tmp_path: Path, change: str) -> None:
    file, new = write(tmp_path / "old/file", "abc"), tmp_path / "new"
    os.utime(file, (0, 0))
    original = stage(disk, file.parent, new)
    write(file, "abd" if change == "byte" else "abc", 0o600 if change == "mode" else 0o644)
    os.utime(file, (0, 0))
    file.rename(file.with_name("other" if change == "name" else "file"))
    assert disk.checksum(original) != disk.checksum(original, staged_for=str(new))


def test_the_checksum_does_not_depend_on_how_cksum_escapes_names(disk: Disk, tmp_path: Path) -> None:
    for name in ("a\\b", "c\nd", os.fsdecode(b"\xff"), "plain"):
        write(tmp_path / "old" / name, "abc")
    original = disk.survey({"old": str(tmp_path / "old")}, (), is_host=False).sources["old"]
    expected = disk.checksum(original)
    script = f'[ $# != 0 ] || exec {(cksum := shutil.which("cksum"))}; for f; do echo "$({cksum} < "$f") escaped"; done'
    write(tmp_path / "bin/cksum", f"#!/bin/sh\n{script}\n", 0o755)
    assert disk.checksum(original) == expected


def test_a_missing_original_fails_the_copy_and_the_checksum(disk: Disk, tmp_path: Path) -> None:
    original = disk.survey({"old": str(tmp_path / "old")}, (), is_host=False).sources["old"]
    assert original.content == MISSING
    with pytest.raises(EnvironmentFailure, match="No such file"):
        disk.receive(str(tmp_path / "new"), disk.send(original.path))
    with pytest.raises(EnvironmentFailure, match="No such file"):
        disk.checksum(original)


def test_a_survey_has_the_allocated_size(disk: Disk, tmp_path: Path) -> None:
    os.truncate(write(tmp_path / "old/sparse", "x"), 1 << 30)
    original = disk.survey({"old": str(tmp_path / "old")}, (), is_host=False).sources["old"]
    assert (original.content, 0 < original.size_bytes < 1 << 20 < original.free_bytes) == (FILLED, True)
