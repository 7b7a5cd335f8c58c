"""The docs list every metric that a component exports, and every capability that a router advertises.

Most components need the kernel, so these tests read the names from the source of all packages.
"""

import ast
import re
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pytest

from tests.unit.docs.test_docs import REFERENCE, ROOT
from weave.controllers.presence.observations import BOOT_FEATURE
from weave.mesh.members import removal
from weave.net.crypt.candidates import TunnelSupport, features_of
from weave.router.metrics import KERNEL

METRIC = re.compile(r'(?:Sample|HistogramMetric|_gauge|_counter)\(\s*"(weave_\w+)"')
NPC_METRIC = re.compile(r'MetricFamily\(\s*"(weavenpc_\w+)"')


def modules(*packages: str) -> Iterator[Path]:
    for package in packages:
        yield from sorted((ROOT / package).rglob("*.py"))


def capability_arguments(node: ast.AST) -> Iterator[ast.expr]:
    """Yield the capability names in `capabilities=`, `features=`, `add_features(...)` and `set_feature(...)`."""
    match node:
        case ast.Call(func=ast.Attribute(attr="set_feature"), args=[name, _]):
            yield name
        case (
            ast.keyword(arg="capabilities" | "features", value=value)
            | ast.Assign(targets=[ast.Name(id="features")], value=value)
            | ast.Call(func=ast.Attribute(attr="add_features"), args=[value])
        ):
            for literal in ast.walk(value):
                if isinstance(literal, ast.Dict):
                    yield from filter(None, literal.keys)


def capabilities_in(path: Path) -> Iterator[str]:
    module = ".".join(path.relative_to(ROOT).with_suffix("").parts)
    for node in ast.walk(ast.parse(path.read_text())):
        for name in capability_arguments(node):
            yield eval(ast.unparse(name), vars(import_module(module)))


def test_the_reference_documents_every_metric() -> None:
    metrics = {name for path in modules("weave") for name in METRIC.findall(path.read_text())}
    metrics |= {f"weave_{name}" for name in KERNEL}
    assert {"weave_ready", "weave_bgp_routes", "weave_reconcile_failing"} <= metrics
    assert sorted(name for name in metrics if f"`{name}`" not in REFERENCE["metrics"]) == []


def test_the_reference_documents_every_metric_of_the_policy_controller() -> None:
    metrics = NPC_METRIC.findall((ROOT / "weave" / "npc" / "metrics.py").read_text())
    assert "weavenpc_ready" in metrics
    assert [name for name in metrics if not re.search(rf"`{name}(_total)?[`{{]", REFERENCE["metrics"])] == []


@pytest.mark.slow
def test_the_wire_formats_list_exactly_the_advertised_capabilities() -> None:
    advertised = {
        BOOT_FEATURE,
        removal.FEATURE,
        *features_of(TunnelSupport(wireguard_key=bytes(32), esp=frozenset({4}))),
    }
    for path in modules(
        "weave/router", "weave/controllers", "weave/traffic", "weave/runtimes", "weave/features", "weave/diagnosis"
    ):
        advertised.update(capabilities_in(path))
    table = (ROOT / "docs/dev/wire-formats.md").read_text().partition("| capability |")[2].partition("\n\n")[0]
    first_column = " ".join(row.split("|")[1] for row in table.splitlines())
    assert set(re.findall(r"`([^`]+)`", first_column)) == advertised
