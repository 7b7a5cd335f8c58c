"""Assert that a producer has emitted a code, and what the user gets to see of it.

The first argument of each function must be a string literal, because `test_completeness` reads it from the source.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import pytest

from tests.unit.diagnosis.hosts import HOST1
from weave.api.diagnosis.check import CheckReport
from weave.api.diagnosis.findings import Finding, Severity
from weave.api.diagnosis.severity import BROKEN, NOTE, OK, WARNING
from weave.api.diagnosis.trace import DIRECTIONS, TraceReport, render_trace
from weave.api.text.check import render_check
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.observations import NetworkObservations
from weave.diagnosis.recording import parse_observations

INCOMPLETE_TEXT = re.compile(
    r"""
      \{\w+\} | \bNone\b                          # a field without a value
    | ^[\s:;,] | [\s:;,]$ | \s[\s:;,)] | \([\s)]  # an empty field
    | \w\(' | [(\[]' | \sat\s0x                   # the repr of an object
    | (?<![\w.:/-])1\s(more\s)?[a-z]+[^s\W]s\b    # a plural for one thing
    """,
    re.VERBOSE,
)
Verdict = Severity | tuple[Severity, Severity]
"""The verdict of a check. A finding has the same severity, or is a note, unless a pair has the finding's severity."""
WARNING_BESIDE_FAILURE: Verdict = (BROKEN, WARNING)


def case(code: str, verdict: Verdict, *inputs: object) -> Any:
    """Return the row of a table: a code, the verdict of the check that reports the code, and the producer's input."""
    return pytest.param(code, verdict, inputs, id=code)


def assert_replayed(code: str, verdict: Verdict, findings: Iterable[Finding]) -> None:
    """Record the findings of a router's component, and judge the recording."""
    observations = NetworkObservations([replace(finding, host=HOST1) for finding in findings], [HOST1])
    assert_checked(code, verdict, build_report(observations, record=True))


def assert_checked(code: str, verdict: Verdict, report: CheckReport) -> None:
    """Assert a result of `weave check`. Its recording must give the same result."""
    recorded = parse_observations(json.loads(json.dumps(report["Observations"])))
    replayed = {**build_report(recorded, record=False), "Observations": report["Observations"]}
    assert replayed == report, "the recording lacks something that the judge reads"
    findings = [row for row in report["Findings"] if row["Code"] == code]
    steps = [step for step in _list_path_steps(report) if step["Code"] == code and _is_no_finding(step, report)]
    overall, severity = verdict if isinstance(verdict, tuple) else (verdict, verdict)
    text = render_check(report)
    assert findings or steps, f"{code} is not among {[row['Code'] for row in report['Findings']]}:\n{text}"
    assert report["Verdict"]["State"] == overall, text
    assert all(row["State"] in (severity, NOTE) and row["Text"] in text for row in findings), text
    _assert_complete([*report["Findings"], *steps])


def assert_traced(code: str, state: Severity, trace: TraceReport) -> None:
    """Assert a step that only `weave trace` shows. A trace has no recording."""
    steps = [step for direction in trace[DIRECTIONS] for step in direction["Steps"] if step["Code"] == code]
    text = render_trace(trace)
    assert [(step["State"], step["Text"] in text) for step in steps] == [(state, True)], text
    _assert_complete(steps)


def _list_path_steps(report: CheckReport) -> Iterator[Mapping[str, Any]]:
    for path in report["Paths"]:
        yield from (step for direction in path["Trace"][DIRECTIONS] for step in direction["Steps"])
        yield from (probes["Verdict"] for probes in path["Packets"])
        yield from path["Names"]


def _is_no_finding(step: Mapping[str, Any], report: CheckReport) -> bool:
    """Return whether a step has passed, or has become the evidence of its cause."""
    return step["State"] == OK or any(row["Seen"] == step.get("Cause", step["Text"]) for row in report["Findings"])


def _assert_complete(rows: Sequence[Mapping[str, Any]]) -> None:
    for row in rows:
        assert row.get("Cause", row["Text"]), row
        for text in (row.get(key, "") for key in ("Text", "Cause", "Remedy", "Command", "Seen")):
            assert not INCOMPLETE_TEXT.search(text), f"{row['Code']}: {text}"
