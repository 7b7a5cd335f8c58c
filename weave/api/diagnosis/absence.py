"""Withhold the advice that takes an unknown container for an absent one. No I/O.

A router knows only the containers that other routers and runtimes report. While a host is unreachable, or its runtime
does not respond, a proxy or a backend that seems to be missing may run there.
"""

from collections.abc import Collection
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.text.formatting import abbreviate_list

MAX_LISTED = 3
ABSENCES = (
    codes.CONNECTS_TO_UNASSIGNED_IP,
    codes.DNS_RECORD_STALE,
    codes.EGRESS_HOST_UNREACHABLE,
    codes.INGRESS_NOT_TESTED,
    codes.SELECTOR_UNMATCHED,
    codes.SERVER_GONE,
    codes.SERVICE_EMPTY,
    codes.SITE_PATHS_RESERVED,
    codes.SITE_PROXY_MISSING,
    codes.SITE_REFERENCE_MISSING,
    codes.SITE_REFERENCE_OWNER_DOWN,
    codes.SITE_WITHOUT_PROXY,
)
"""The findings whose fix assumes that no host has a certain container."""


def assumes_absence(finding: Finding) -> bool:
    """Return whether the fix of a finding is right only if the containers of all hosts are known."""
    return finding.has_fix and finding.has_code(*ABSENCES)


def defer_fix(finding: Finding, unknown_hosts: Collection[str]) -> Finding:
    """Return a finding without a fix that assumes absence, if the containers of some hosts are unknown."""
    if not (unknown_hosts and assumes_absence(finding)):
        return finding
    hosts = abbreviate_list(sorted(unknown_hosts), MAX_LISTED)
    remedy = f"the containers of {hosts} are unknown; restore {hosts} first, and check again"
    return replace(finding, remedy=remedy, fix_command="", is_safe_to_fix=False)
