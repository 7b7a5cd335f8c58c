"""The BIRD configuration in docs/outside.md is complete: BIRD accepts it as it is."""

import re
import subprocess
from pathlib import Path

import pytest

PAGE = Path(__file__).resolve().parents[3] / "docs" / "outside.md"


@pytest.mark.needs("bird")
def test_bird_accepts_the_documented_configuration(tmp_path: Path) -> None:
    [text] = re.findall(r"```bird\n(.*?)```", PAGE.read_text(encoding="utf-8"), re.DOTALL)
    (tmp_path / "bird.conf").write_text(text, encoding="utf-8")
    parsed = subprocess.run(
        ["bird", "-p", "-c", "bird.conf"], cwd=tmp_path, capture_output=True, text=True, check=False
    )
    assert parsed.returncode == 0, parsed.stderr
    assert "protocol device" in text, "without it, BIRD parses the file but finds no interface, and starts no session"
