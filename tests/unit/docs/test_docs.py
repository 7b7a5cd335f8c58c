"""The reference is complete, and links resolve."""

import re
import runpy
import tomllib
from pathlib import Path

import pytest

from weave.api import codes

ROOT = Path(__file__).resolve().parents[3]
REFERENCE = {page.stem: page.read_text(encoding="utf-8") for page in (ROOT / "docs" / "reference").glob("*.md")}
DOCUMENTS = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md")])
LINK = re.compile(r"\]\(([^)\s]+)\)")
HEADING = re.compile(r"^#+ (.*)$", re.MULTILINE)
FENCE = re.compile(r"^```.*?^```", re.MULTILINE | re.DOTALL)


def _anchor(heading: str) -> str:
    """Return the anchor that a Markdown renderer makes of a heading."""
    return re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", "-")


def _target_exists(document: Path, target: str) -> bool:
    path, _, anchor = target.partition("#")
    place = document.parent / path if path else document
    if not place.exists() or not anchor:
        return place.exists()
    return anchor in map(_anchor, HEADING.findall(place.read_text(encoding="utf-8")))


@pytest.mark.slow
def test_the_generated_reference_is_current() -> None:
    pages = runpy.run_path(str(ROOT / "scripts" / "reference.py"))["render_pages"]()
    assert [page.name for page, text in pages.items() if page.read_text("utf-8") != text] == [], "run `make format`"


def test_reference_documents_every_variable_of_router_and_commands() -> None:
    sources = [
        ROOT / "weave" / "config" / "settings.py",
        ROOT / "weave" / "api" / "client.py",
        # The migration names the variables of Weave Net.
        *(path for path in (ROOT / "weave" / "cli").rglob("*.py") if path.parent.name != "migration"),
    ]
    named = {name for source in sources for name in re.findall(r"WEAVE_[A-Z_]+", source.read_text(encoding="utf-8"))}
    assert len(named) > 4
    assert sorted(name for name in named if f"| `{name}` |" not in REFERENCE["daemons"]) == []


def test_reference_names_no_command_that_is_not_there() -> None:
    details = tomllib.loads((ROOT / "scripts" / "command_details.toml").read_text(encoding="utf-8"))
    assert details.keys() - HEADING.findall(REFERENCE["commands"]) == {"weave"}


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_relative_links_resolve(document: Path) -> None:
    targets = LINK.findall(FENCE.sub("", document.read_text(encoding="utf-8")))
    assert [target for target in targets if "://" not in target and not _target_exists(document, target)] == []


@pytest.mark.parametrize("document", DOCUMENTS, ids=lambda path: str(path.relative_to(ROOT)))
def test_files_of_the_project_that_are_named_exist(document: Path) -> None:
    named = set(re.findall(r"`((?:weave|store|tests)/[\w/.]+)`", document.read_text(encoding="utf-8")))
    meant_otherwise = {"weave/router.py"}  # what decision 0001 is about
    assert sorted(path for path in named - meant_otherwise if not (ROOT / path).exists()) == []


def test_each_behaviour_of_docker_names_a_test_that_exists() -> None:
    named = re.findall(r"`(tests/[\w/.]+)::(\w+)`", (ROOT / "docs/dev/docker.md").read_text(encoding="utf-8"))
    assert len(named) > 10
    assert [name for path, name in named if f"def {name}(" not in (ROOT / path).read_text(encoding="utf-8")] == []


def _sources() -> str:
    return "\n".join(path.read_text(encoding="utf-8") for path in sorted((ROOT / "weave").rglob("*.py")))


@pytest.mark.slow
def test_the_reference_lists_every_step_of_a_trace() -> None:
    steps = {finding_type.category for finding_type in codes.finding_types_by_code().values()}
    assert len(steps) > 10
    assert sorted(step for step in steps if f"`{step}`" not in REFERENCE["json"]) == []


def test_the_reference_lists_every_variable_of_the_environment() -> None:
    of_systems = {
        "PATH",
        "TERM",
        "DISPLAY",
        "WAYLAND_DISPLAY",
        "NOTIFY_SOCKET",
        "WATCHDOG_USEC",
        "WATCHDOG_PID",
        "JOURNAL_STREAM",
        "KUBERNETES_SERVICE_HOST",
        "KUBERNETES_SERVICE_PORT",
    }
    section = REFERENCE["daemons"].partition("## Environment")[2].partition("\n## ")[0]
    named = set(re.findall(r'environ(?:\.get\(|\[)"([A-Z_]+)"', _sources())) - of_systems
    assert len(named) > 10
    assert sorted(name for name in named if f"`{name}`" not in section) == []
