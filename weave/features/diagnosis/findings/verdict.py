"""Merge the findings of all hosts: sort by severity, remove duplicates, and drop symptoms whose cause is known.

No I/O.
"""

from collections.abc import Iterable, Sequence

from weave.api import codes
from weave.api.check import LABELS, PACKETS, FindingReport
from weave.api.trace import BROKEN
from weave.features.diagnosis.findings.underlay import FILTER, MTU, QUEUE
from weave.features.diagnosis.firewall.required_flows import LIMIT

MAX_HOSTS = 3
"""The maximum number of hosts that one finding lists."""
LINK = "link"
"""The category (`Subject`) of findings that report loss or latency between two hosts, but no cause."""
_ORDER = tuple(LABELS)
_RANKS = {LINK: 0, "mesh": 1, "router": 1, "sleeve": 1, "firewall": 2, "route": 2, "underlay": 2}
"""The root-cause rank of each finding category for a host pair. A finding explains findings of a lower rank."""
_EXPLAINS = {LIMIT: (True,), MTU: (True, False), QUEUE: (True,), FILTER: (False,)}
"""The finding categories shown only as a root cause: of measured (True) or of router-reported (False) problems."""


def merge_findings(findings: Iterable[FindingReport]) -> list[FindingReport]:
    """Sort findings by severity, and merge identical findings of several hosts.

    Findings about packet loss come after their possible causes.
    """
    found = _with_evidence(list(findings))
    hosts: dict[tuple[str, ...], dict[str, None]] = {}
    first: dict[tuple[str, ...], FindingReport] = {}
    for item in _links_once([item for item in found if not _is_explained(item, found)]):
        key = (item["State"], item["Subject"], item["Text"], item["Other"])
        first.setdefault(key, item)
        hosts.setdefault(key, {})[item["Host"]] = None
    merged = [item if len(hosts[key]) == 1 else _merge_hosts(item, list(hosts[key])) for key, item in first.items()]
    return sorted(merged, key=lambda item: (_ORDER.index(item["State"]), item["Subject"] == PACKETS))


def _is_explained(item: FindingReport, found: Sequence[FindingReport]) -> bool:
    """Return whether a finding about two hosts is a symptom of another finding."""
    pair = {item["Host"], item["Other"]}
    return item["Other"] != "" and any(
        _RANKS.get(item["Subject"], 9) < _RANKS.get(cause["Subject"], -1)
        and cause["Host"] in pair
        and (cause["Other"] in pair or (cause["Other"] and cause["Subject"] == "firewall"))  # reported only once
        and (cause["State"] == BROKEN or (cause["State"] == item["State"] and not item["Seen"]))
        for cause in found
    )


def _with_evidence(found: list[FindingReport]) -> list[FindingReport]:
    """Merge each link symptom (such as packet loss) into the finding that explains it, as evidence."""
    for cause in list(found):
        symptoms = [
            item
            for item in found
            if item["Subject"] in _RANKS
            and item["Other"]
            and item is not cause
            and bool(item["Seen"]) in _explained_by(cause)
            and cause["Host"] in (item["Host"], item["Other"])
        ]
        if symptoms:
            state = min(cause["State"], symptoms[0]["State"], key=_ORDER.index)
            explained: FindingReport = {**cause, "Seen": symptoms[0]["Cause"], "State": state}
            links = [item for item in symptoms if item["Subject"] == LINK]  # others may have another cause
            found = [explained if item is cause else item for item in found if item not in links]
    return found


def _explained_by(cause: FindingReport) -> tuple[bool, ...]:
    """Return the kinds of link problem that `cause` can explain.

    The tuple contains True for problems that probes measured, and False for problems that a router reported.
    """
    if cause["Subject"] == "sleeve" and cause["State"] == BROKEN:
        return True, False
    if codes.FIREWALL_MAY_DROP.matches(cause):
        return (True,)
    return _EXPLAINS.get(cause["Subject"], ())


def without_unused_suspects(findings: Iterable[FindingReport]) -> list[FindingReport]:
    """Drop each finding about a possible cause of packet loss, such as a qdisc, if no loss was traced to it."""
    return [item for item in findings if item["Subject"] not in _EXPLAINS or item["Seen"]]


def _links_once(findings: Sequence[FindingReport]) -> Iterable[FindingReport]:
    """If both directions of a link have a finding, keep only the more severe finding."""
    worst: dict[frozenset[str], FindingReport] = {}
    for item in findings:
        if item["Subject"] == LINK and item["Other"]:
            pair = frozenset((item["Host"], item["Other"]))
            if pair not in worst or _ORDER.index(item["State"]) < _ORDER.index(worst[pair]["State"]):
                worst[pair] = item
    yield from (
        item
        for item in findings
        if item["Subject"] != LINK or not item["Other"] or worst[frozenset((item["Host"], item["Other"]))] is item
    )


def _merge_hosts(item: FindingReport, hosts: Sequence[str]) -> FindingReport:
    """Merge identical findings of several hosts into one finding, which `weave check --fix` does not repair."""
    more = f" and {len(hosts) - MAX_HOSTS} others" if len(hosts) > MAX_HOSTS else ""
    return {**item, "Host": ", ".join(hosts[:MAX_HOSTS]) + more, "Safe": False}
