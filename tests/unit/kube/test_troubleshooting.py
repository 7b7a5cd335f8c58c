"""The messages that docs/kubernetes.md explains are those that the programs write."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
SOURCE = "".join(
    path.read_text()
    for package in ("kube", "controllers/cni", "cni", "runtimes/secondary")
    for path in sorted((ROOT / "weave" / package).rglob("*.py"))
)
MESSAGES = re.sub(r'"\n\s*f?"', "", SOURCE)
"""The source, with the pieces of each string put together."""
TABLE = (ROOT / "docs" / "kubernetes.md").read_text().partition("| message or symptom |")[2].partition("\n\n")[0]


def explained() -> list[str]:
    rows = [row.split(" | ")[0] for row in TABLE.splitlines()[2:]]
    return [found[1] for row in rows if (found := re.search(r"`([^`/]* [^`/]*)`", row))]


@pytest.mark.parametrize("message", explained())
def test_explained_message_exists(message: str) -> None:
    if "with status" in message:
        assert " with status {status}" in MESSAGES
        return
    for piece in message.split("…"):
        assert piece.strip() in MESSAGES
