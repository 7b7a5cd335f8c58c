"""Read the names, labels and help texts of all metrics from the source, for the reference.

Most components need the kernel before they export a metric, so a scrape cannot list all metrics.
"""

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from weave.router.metrics import KERNEL

SOURCE = Path(__file__).resolve().parents[1] / "weave"


@dataclass(frozen=True, slots=True)
class MetricDeclaration:
    """A metric, without values."""

    name: str
    help: str
    labels: tuple[str, ...] = ()


def read_metric_declarations() -> list[MetricDeclaration]:
    """Return the metrics of the router and of weave-npc, sorted by name."""
    metrics = {f"weave_{name}": MetricDeclaration(f"weave_{name}", text) for name, text in KERNEL.items()}
    for path in sorted(SOURCE.rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        if "Sample(" in source or "MetricFamily(" in source:
            functions = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.FunctionDef)]
            metrics |= {metric.name: metric for function in functions for metric in _find_metrics(function)}
    return [metric for _, metric in sorted(metrics.items())]


def _find_metrics(function: ast.FunctionDef) -> Iterator[MetricDeclaration]:
    for call in ast.walk(function):
        match call:
            case ast.Call(func=ast.Name(id=kind), args=[ast.Constant(str(name)), ast.Constant(str(text)), *_]):
                if not name.startswith(("weave_", "weavenpc_")):
                    continue
                suffix = "_total" if kind == "CounterMetricFamily" else ""  # prometheus_client appends it
                yield MetricDeclaration(name + suffix, text, tuple(_find_labels(call, function)))


def _find_labels(call: ast.Call, function: ast.FunctionDef) -> Iterator[str]:
    """Yield the label names in `labels=[NAME]`, in `NAME=value`, and in pairs `(NAME, value)`."""
    for keyword in call.keywords:
        if keyword.arg == "labels":
            yield from ast.literal_eval(keyword.value)
        elif keyword.arg not in (None, "value"):
            yield str(keyword.arg)
    for node in ast.walk(_resolve(call.args[-1], function)):
        match node:
            case ast.Tuple(elts=[ast.Constant(str(name)), _]):
                yield name


def _resolve(expression: ast.expr, function: ast.FunctionDef) -> ast.expr:
    """Return the value that the function assigns to a variable, or any other expression unchanged."""
    for node in ast.walk(function):
        if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == ast.unparse(expression):
            return node.value
    return expression
