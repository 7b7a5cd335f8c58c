"""Modules that many hosts do not need are imported inside the functions that use them."""

import ast
import subprocess
import sys
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
FILES = sorted(path for package in ("weave", "store") for path in (ROOT / package).rglob("*.py"))
UNUSED = (
    "dnslib",
    "pyroute2",
    "urllib.request",
    "weave.features.bgp.controller",
    "weave.features.bgp.session",
    "weave.features.clusters.controller",
    "weave.features.diagnosis.findings",
    "weave.features.diagnosis.service",
    "weave.features.docker.controller",
    "weave.features.revocation.controller",
    "weave.net.crypt.service",
)
"""Modules that a router imports only for a password, Docker, BGP, joined clusters or `weave check`."""


def late_imports(path: Path) -> Iterator[tuple[str, str]]:
    """Return module and name of each import inside a function."""
    for function in ast.walk(ast.parse(path.read_text())):
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
            for node in ast.walk(function):
                if isinstance(node, ast.ImportFrom):
                    assert node.module
                    yield from ((node.module, alias.name) for alias in node.names)
                elif isinstance(node, ast.Import):
                    yield from ((alias.name, "") for alias in node.names)


@pytest.mark.parametrize("package", ["weave", "store"])
def test_every_late_import_finds_its_module_and_name(package: str) -> None:
    wanted = {found for path in FILES if path.is_relative_to(ROOT / package) for found in late_imports(path)}
    for module, name in sorted(wanted):
        found = import_module(module)
        if name and not hasattr(found, name):
            import_module(f"{module}.{name}")


def test_a_router_loads_only_what_every_host_needs() -> None:
    code = f"import sys, weave.router.router; print(*sorted(set({UNUSED}) & set(sys.modules)))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.split() == []
