"""Word the findings of other hosts for the reader of a check. No I/O.

A router calls its own host "this host", because `weave status` shows the same messages there.
"""

import re
from collections.abc import Iterable
from dataclasses import replace

from weave.api.diagnosis.findings import THIS_HOST, Finding

HOST_SEPARATOR = ", "
"""Separates the hosts of a merged finding."""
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
