"""Name the hosts in the judged findings, and fold and sort the findings for the reader of a check. No I/O.

This comes last, and decides nothing about any finding. A router calls its own host "this host", because `weave status`
shows the same messages there.
"""

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.absence import defer_fix
from weave.api.diagnosis.check import LABELS, PACKETS, pluralise
from weave.api.diagnosis.findings import NO_HOST, THIS_HOST, Finding, Host
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.subjects import UNREACHABLE_HOSTS
from weave.api.text.formatting import abbreviate_list

MAX_HOSTS = 3
"""The maximum number of hosts that one finding lists."""
HOST_SEPARATOR = ", "
"""Separates the hosts of a folded finding."""
TIMEOUTS = (codes.ADDRESS_TIMED_OUT, codes.HOST_CHECK_TIMED_OUT, codes.NPC_TIMED_OUT, codes.SITE_NOT_PROBED)
"""The findings that a slow host causes for many tests at once."""
_THIS_HOST = re.compile(rf"\b{THIS_HOST}\b(?! name)('s)?", re.IGNORECASE)


def name_remote_hosts(findings: Iterable[Finding], local_host: Host) -> list[Finding]:
    """Replace "this host" with the host's name, in each finding that is not only about the host that ran the check."""
    return [finding if finding.host in (NO_HOST, local_host) else _name_host(finding) for finding in findings]


def _name_host(finding: Finding) -> Finding:
    name, possessive = finding.host.nickname, f"{finding.host}'s"
    if HOST_SEPARATOR in name:
        name, possessive = f"each of {finding.host}", "each host's"

    def reword(text: str) -> str:
        return _THIS_HOST.sub(lambda match: possessive if match[1] else name, text)

    return replace(
        finding, cause=reword(finding.cause), remedy=reword(finding.remedy), evidence=reword(finding.evidence)
    )


def defer_fixes(findings: Sequence[Finding]) -> list[Finding]:
    """Name the hosts whose containers are unknown in each fix that assumes that a container is absent."""
    unknown = {_find_hidden_host(finding) for finding in findings} - {NO_HOST}
    return [defer_fix(finding, {host.nickname for host in unknown}) for finding in findings]


def _find_hidden_host(finding: Finding) -> Host:
    if finding.has_code(*UNREACHABLE_HOSTS):
        return finding.other_host
    return finding.host if finding.has_code(codes.ROUTER_UNRESPONSIVE, codes.RUNTIME_UNRESPONSIVE) else NO_HOST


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
    hosts = abbreviate_list(sorted({finding.host.nickname for finding in others} - {""}), MAX_HOSTS)
    more = f"{pluralise(len(others), 'more test')} timed out" + (f" on {hosts}" if hosts else "")
    folded = replace(first, cause=f"{first.cause} ({more})")
    return [*(finding for finding in findings if not finding.has_code(*TIMEOUTS)), folded]


def fold_identical_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Fold the findings that would print the same line. The symptoms of folded causes then belong to one fault."""
    groups: dict[tuple[object, ...], list[Finding]] = {}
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
    listed = HOST_SEPARATOR.join(host.nickname for host in hosts[:MAX_HOSTS])
    return replace(folded, host=Host.named(listed + more), is_safe_to_fix=False)
