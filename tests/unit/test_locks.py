"""The lock files pin everything that an installation needs. `pip` refuses a lock file that lacks one requirement."""

import tomllib
from collections.abc import Iterator
from importlib.metadata import requires
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

PROJECT = Path(__file__).parents[2]


def locked(name: str) -> set[str]:
    """Return the packages that a lock file pins for this machine."""
    lines = (PROJECT / "requirements" / name).read_text().splitlines()
    pins = [Requirement(line.removesuffix("\\").strip()) for line in lines if line and not line.startswith((" ", "#"))]
    return {canonicalize_name(pin.name) for pin in pins if pin.marker is None or pin.marker.evaluate()}


def needed(requirements: list[str]) -> Iterator[str]:
    """Yield the packages that these requirements bring in, directly and through others."""
    waiting = [(Requirement(text), "") for text in requirements]
    seen = set()
    while waiting:
        requirement, extra = waiting.pop()
        if requirement.marker is not None and not requirement.marker.evaluate({"extra": extra}):
            continue
        name = canonicalize_name(requirement.name)
        yield name
        for wanted in {"", *requirement.extras} - {extra for known, extra in seen if known == name}:
            seen.add((name, wanted))
            waiting += [(Requirement(text), wanted) for text in requires(name) or ()]


@pytest.mark.parametrize(("name", "extras"), [("runtime.txt", []), ("dev.txt", ["dev"])])
def test_a_lock_file_pins_all_requirements(name, extras):
    project = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]
    wanted = project["dependencies"] + [text for extra in extras for text in project["optional-dependencies"][extra]]
    assert set(needed(wanted)) - locked(name) == set()
