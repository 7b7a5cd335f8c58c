"""Word the judged findings for the reader of a check. No I/O.

This comes last, and decides nothing about any finding. A router calls its own host "this host", because `weave status`
shows the same messages there.
"""

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.check import LABELS, PACKETS, pluralise
from weave.api.diagnosis.findings import THIS_HOST, Finding
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.subjects import UNREACHABLE_HOSTS
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.judge.path_verdict import QUALITY

MAX_HOSTS = 3
"""The maximum number of hosts that one finding lists."""
HOST_SEPARATOR = ", "
"""Separates the hosts of a folded finding."""
TIMEOUTS = (codes.ADDRESS_TIMED_OUT, codes.HOST_CHECK_TIMED_OUT, codes.NPC_TIMED_OUT, codes.SITE_NOT_PROBED)
"""The findings that a slow host causes for many tests at once."""
_THIS_HOST = re.compile(rf"\b{THIS_HOST}\b(?! name)('s)?", re.IGNORECASE)


def name_remote_hosts(findings: Iterable[Finding], local_host: str) -> list[Finding]:
    """Replace "this host" with the host's name, in each finding that is not only about the host that ran the check."""
    return [finding if finding.host in ("", local_host) else _name_host(finding) for finding in findings]


def _name_host(finding: Finding) -> Finding:
    name, possessive = finding.host, f"{finding.host}'s"
    if HOST_SEPARATOR in finding.host:
        name, possessive = f"each of {finding.host}", "each host's"

    def reword(text: str) -> str:
        return _THIS_HOST.sub(lambda match: possessive if match[1] else name, text)

    return replace(
        finding, cause=reword(finding.cause), remedy=reword(finding.remedy), evidence=reword(finding.evidence)
    )


def support_with(cause: Finding, symptom: Finding) -> Finding:
    """Give a cause without evidence the measurement of a probe burst, or else the message of its symptom."""
    measurement = symptom.evidence if symptom.category == QUALITY else ""
    return replace(cause, evidence=cause.evidence or measurement or symptom.cause)


def describe_failed_connection(summary: str, error: Finding, failures: Sequence[Finding]) -> Finding:
    """Put the client and the server before the error of a connection, and quote the first failure of a client."""
    described = replace(error, cause=f"{summary}: {error.cause}" if summary else error.cause)
    return described.with_evidence(failures[0]) if failures else described


def describe_untested_clients(servers: Sequence[str]) -> list[Finding]:
    """Return a warning for each server. `servers` names it once for each client whose connection was not probed."""
    return [
        codes.ADDRESS_NOT_TESTED.finding(
            target=f"the connection from {pluralise(count, 'more client')} to {server}",
            error="the check has reached its limit",
        )
        for server, count in Counter(servers).items()
    ]


def name_hidden_host(finding: Finding) -> str:
    """Return the host whose containers are unknown because of a finding; empty if there is none."""
    if finding.has_code(*UNREACHABLE_HOSTS):
        return finding.other_host
    return finding.host if finding.has_code(codes.ROUTER_UNRESPONSIVE, codes.RUNTIME_UNRESPONSIVE) else ""


def sort_by_severity(findings: Iterable[Finding]) -> list[Finding]:
    """Sort findings: the most severe first, and root causes before symptoms."""
    return sorted(
        findings, key=lambda row: ([*LABELS].index(severity_of(row)), bool(row.explained_by), row.category == PACKETS)
    )


def fold_timeouts(findings: Sequence[Finding]) -> list[Finding]:
    """Replace the findings about tests that timed out with the first of them, which then counts the others."""
    timeouts = list(dict.fromkeys(finding for finding in findings if finding.has_code(*TIMEOUTS)))
    if len(timeouts) < 2:
        return [*findings]
    first, *others = timeouts
    hosts = abbreviate_list(sorted({finding.host for finding in others} - {""}), MAX_HOSTS)
    more = f"{pluralise(len(others), 'more test')} timed out" + (f" on {hosts}" if hosts else "")
    folded = replace(first, cause=f"{first.cause} ({more})")
    return [*(finding for finding in findings if not finding.has_code(*TIMEOUTS)), folded]


def fold_identical_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Fold the findings that would print the same line. The symptoms of folded causes then belong to one fault."""
    groups: dict[tuple[str, ...], list[Finding]] = {}
    for finding in findings:
        explained_by = "" if finding.explained_by == finding.code else finding.explained_by
        key = severity_of(finding), finding.category, finding.text, finding.other_host, explained_by
        groups.setdefault(key, []).append(finding)
    ordered = [sort_by_severity(group) for group in groups.values()]
    faults = {row.fault: group[0].fault for group in ordered for row in group if not row.explained_by}
    folded = map(_fold_across_hosts, ordered)
    return sort_by_severity(replace(row, fault=faults.get(row.fault, row.fault)) for row in folded)


def _fold_across_hosts(identical: Sequence[Finding]) -> Finding:
    """Fold identical findings of several hosts into one finding, which `weave check --fix` does not repair."""
    hosts = list(dict.fromkeys(finding.host for finding in identical))
    folded = identical[0].affecting(*(container for finding in identical for container in finding.affected_ids))
    if len(hosts) == 1:
        return folded
    more = f" and {len(hosts) - MAX_HOSTS} others" if len(hosts) > MAX_HOSTS else ""
    return replace(folded, host=HOST_SEPARATOR.join(hosts[:MAX_HOSTS]) + more, is_safe_to_fix=False)
