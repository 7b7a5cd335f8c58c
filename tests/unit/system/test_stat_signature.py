"""The stat signature changes with a file's content."""

import os
from pathlib import Path

from weave.system.text_files import stat_signature


def test_a_missing_file_has_an_empty_signature(tmp_path: Path) -> None:
    assert stat_signature(tmp_path / "missing") == ()


def test_an_edit_with_the_same_size_and_mtime_changes_the_signature(tmp_path: Path) -> None:
    path = tmp_path / "resolv.conf"
    path.write_text("old")
    status, signature = path.stat(), stat_signature(path)
    while path.stat().st_ctime_ns == status.st_ctime_ns:  # the kernel's clock is coarse
        path.write_text("new")
        os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
    assert stat_signature(path) != signature
