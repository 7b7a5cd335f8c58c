"""The lab of docs/lab.md, followed word for word."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.lab.world import LAB
from weave.lab.lab import temporary_lab

pytestmark = [*LAB, pytest.mark.exhaustive]
PAGE = Path(__file__).resolve().parents[3] / "docs" / "lab.md"


def steps() -> Iterator[tuple[str, list[str]]]:
    """Yield each command of the section with the lines that it should print."""
    section = PAGE.read_text(encoding="utf-8").partition("## Try a policy\n")[2].partition("\n## ")[0]
    for block in re.findall(r"(?:^    .*\n?)+", section, re.MULTILINE):
        text = re.sub("^    ", "", block, flags=re.MULTILINE)
        if not text.startswith("$ "):
            yield text, []
            continue
        for part in text.removeprefix("$ ").split("\n$ "):
            command, *printed = part.splitlines()
            yield command, printed


def plain(text: str) -> str:
    """Return a text with single spaces."""
    return " ".join(text.split())


def test_the_policy_tutorial_works(tmp_path: Path) -> None:
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    with temporary_lab("page") as lab:
        found = list(steps())
        assert sum(bool(printed) for _, printed in found) >= 3
        for command, printed in found:
            own = command.replace("weave lab ", f"weave lab --lab {lab.name} ")
            done = subprocess.run(
                ["bash", "-c", own],
                cwd=tmp_path,
                env=environment,
                capture_output=True,
                text=True,
                timeout=60,
                check=False,
            )
            output = plain(done.stdout)
            for line in printed:
                assert plain(line) in output, f"{command}: {done.stdout}{done.stderr}"
