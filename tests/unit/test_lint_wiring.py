"""The lint rule against wiring by assignment."""

import ast
from pathlib import Path

import pytest

from scripts.lint_wiring import findings, import_cycles, uses_of_text

RECORD = "@dataclass\nclass Neighbour:\n    since: float\n    on_up: Callable[[], None]\n"


@pytest.mark.parametrize(
    ("statement", "count"),
    [
        ("self.gate = gate", 0),
        ("neighbour.since = now", 0),
        ("scope.shield = True", 0),
        ("mesh.gate = self", 1),
        ("self.mesh.on_changed += [handler]", 1),
        ("mesh.gate, mesh.on_invited = gate, admit", 2),
        ("neighbour.on_up = handler", 1),
    ],
)
def test_only_assignments_to_other_objects_are_rejected(statement, count):
    assert len(list(findings({Path("feature.py"): ast.parse(RECORD + statement)}))) == count


def test_an_import_cycle_is_named() -> None:
    assert import_cycles({"a": ["b"], "b": ["c"]}) == []
    assert import_cycles({"a": ["b"], "b": ["c"], "c": ["a"]}) == ["import cycle: a -> b -> c -> a"]


@pytest.mark.parametrize(
    ("expression", "count"),
    [
        ("cause.finding.host == symptom.finding.other_host", 0),
        ("codes.X.finding(a.host, symptom=a.cause)", 0),
        ("codes.X.finding(name=a.cause if 'x' in a.text else '')", 2),
        ("a.host.nickname", 1),
        ("str(a.other_host)", 1),
        ("replace(a, remedy='')", 1),
        ("f'{a}'", 1),
        ("', '.join(a)", 1),
    ],
)
def test_the_judge_may_use_no_nickname_and_no_message(expression, count):
    assert len([*uses_of_text(Path("graph.py"), ast.parse(expression))]) == count
