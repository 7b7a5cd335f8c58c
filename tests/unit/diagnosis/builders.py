"""Build findings and check reports from literal text."""

from collections.abc import Sequence

from tests.unit.diagnosis.hosts import host_of
from weave.api.diagnosis.check import CheckReport, PathCheckReport
from weave.api.diagnosis.findings import UNCLASSIFIED, Finding, Severity
from weave.api.diagnosis.severity import as_reported
from weave.diagnosis.results import CheckResult, check_result_to_json


def finding(
    severity: Severity,
    category: str,
    host: str,
    cause: str,
    remedy: str = "",
    command: str = "",
    *,
    seen: str = "",
    other: str = "",
    safe: bool = False,
    code: str = UNCLASSIFIED,
) -> Finding:
    return as_reported(
        Finding(code, category, cause, remedy, command, seen, host_of(host), host_of(other), safe), severity
    )


def step(category: str, severity: Severity, *texts: str, seen: str = "", code: str = UNCLASSIFIED) -> Finding:
    """Return a trace step; `texts` are its cause, remedy and command."""
    return finding(severity, category, "", *texts, seen=seen, code=code)


def check_report(
    findings: Sequence[Finding],
    *,
    hosts: Sequence[str],
    unresponsive: Sequence[str] = (),
    summary: str = "",
    paths: Sequence[PathCheckReport] = (),
) -> CheckReport:
    return {
        **check_result_to_json(CheckResult(findings, [*map(host_of, hosts)], summary, [*map(host_of, unresponsive)])),
        "Paths": list(paths),
    }
