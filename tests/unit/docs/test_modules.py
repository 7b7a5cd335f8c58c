"""Docs and docstrings name modules that exist."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
DOTTED = re.compile(r"`((?:weave|store|bench|tests)(?:\.\w+)+)")
NOT_MODULES = (
    "weave.allow",
    "weave.alow",  # the example of a misspelled label
    "weave.automatic",
    "weave.egress",
    "weave.replicas",
    "weave.local",
    "weave.db",
    "weave.sock",
    "weave.network",
    "weave.service",
    "weave.site",
    "weave.yaml",
    "weave.version",
)
PAGES = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")]
SOURCES = [path for part in ("weave", "store", "bench", "tests") for path in (ROOT / part).rglob("*.py")]


def _is_known(name: str) -> bool:
    """Say whether a dotted name is a module, or something that the module before it defines."""
    parts = name.split(".")
    for length in range(len(parts), 0, -1):
        place = ROOT.joinpath(*parts[:length])
        for file in (place.with_suffix(".py"), place / "__init__.py"):
            if file.is_file():
                return length == len(parts) or re.search(rf"\b{parts[length]}\b", file.read_text("utf-8")) is not None
    return False


@pytest.mark.slow
@pytest.mark.parametrize("paths", [PAGES, SOURCES], ids=["docs", "sources"])
def test_modules_that_are_named_exist(paths):
    named = {
        (str(path.relative_to(ROOT)), name)
        for path in paths
        for name in DOTTED.findall(path.read_text("utf-8"))
        if not name.startswith(NOT_MODULES)
    }
    assert named
    assert sorted((path, name) for path, name in named if not _is_known(name)) == []


@pytest.mark.slow
def test_what_the_recipes_name_is_defined():
    text = (ROOT / "CONTRIBUTING.md").read_text("utf-8")
    named = {
        name
        for word in re.findall(r"`([A-Za-z_]+(?:\.[A-Za-z_]+)?)(?:\(\.\.\.\))?`", text)
        for name in word.split(".")
        if re.search(r"[a-z]_[a-z]|[a-z][A-Z]", name)
    }
    sources = "\n".join(path.read_text("utf-8") for path in SOURCES)
    assert "KernelTunnel" in named
    assert sorted(name for name in named if not re.search(rf"(class|def) {name}\b", sources)) == []
