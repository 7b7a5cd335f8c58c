"""The last line of `weave demo` names a command that the user can run."""

import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from weave.cli.demo import demo


@pytest.mark.parametrize(("path", "command"), [("empty", "{}/bin/weave"), ("bin", "weave")])
def test_the_advice_has_the_full_path_unless_weave_is_on_the_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str, command: str
) -> None:
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/weave").touch(mode=0o755)
    monkeypatch.setattr(sys, "executable", str(tmp_path / "bin/python"))
    monkeypatch.setenv("PATH", str(tmp_path / path))
    for step in (
        "lab.programs.require_programs",
        "lab.userns.enter_temporary_namespaces",
        "cli.demo.check_kernel_options",
        "cli.demo.skipped_feature_messages",
        "cli.demo.run_demo",
    ):
        monkeypatch.setattr(f"weave.{step}", lambda *_: [])
    assert CliRunner().invoke(demo).output.endswith(f"run: {command.format(tmp_path)} lab up 3\n")
