"""Merge the findings of all hosts: sort by severity, remove duplicates, and drop symptoms whose cause is known.

No I/O.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.codes.symptoms import CONTAINER_OUTAGES, ROUTING_OUTAGES
from weave.api.diagnosis.absence import assumes_absence, defer_fix
from weave.api.diagnosis.check import LABELS, PACKETS, pluralise
from weave.api.diagnosis.findings import Basis, Finding, Qualifier
from weave.api.diagnosis.severity import NOTE, is_broken, severity_of
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.categories import FILTER, LIMIT, MTU, QUEUE
from weave.diagnosis.judge.host_names import HOST_SEPARATOR

MAX_HOSTS = 3
"""The maximum number of hosts that one finding lists."""
LINK = "link"
"""The category (`Subject`) of findings that report loss or latency between two hosts, but no cause."""
TIMEOUTS = (codes.ADDRESS_TIMED_OUT, codes.HOST_CHECK_TIMED_OUT, codes.NPC_TIMED_OUT)
"""The findings that a slow host causes for many tests at once."""
UNREACHABLE_HOSTS = (codes.MESH_ISOLATED, codes.PEER_UNREACHABLE, codes.RANGE_OWNER_UNREACHABLE)
_HIDING_CONTAINERS = (*UNREACHABLE_HOSTS, codes.ROUTER_UNRESPONSIVE, codes.RUNTIME_UNRESPONSIVE)
"""The findings about a host whose containers are unknown."""
_ORDER = tuple(LABELS)
_RANKS = {LINK: 0, "mesh": 1, "router": 1, "sleeve": 1, "firewall": 2, "route": 2, "underlay": 2}
"""The root-cause rank of each finding category for a host pair. A finding explains findings of a lower rank."""
_MEASURED, _REPORTED = frozenset({Basis.MEASURED}), frozenset({Basis.REPORTED, Basis.NOT_TESTED, Basis.INFERRED})
_EXPLAINS: Mapping[str, frozenset[Basis]] = {
    codes.PING_LIMITED.category: _MEASURED,
    LIMIT: _MEASURED,
    MTU: _MEASURED | _REPORTED,
    QUEUE: _MEASURED,
    FILTER: _REPORTED,
}
"""The finding categories that are shown only as a root cause, and the link problems that each can explain."""
_OUTAGE_CATEGORIES = (codes.SITE_DOWN.category, codes.PUBLISHED_PORT_DEAD.category)
_EXPLAINING = (Qualifier.EXPLAINS_FAILURE, Qualifier.EXPLAINS_WARNING)


def merge_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Sort findings by severity, and merge identical findings of several hosts.

    Findings about packet loss come after their possible causes.
    """
    return merge_identical_findings(_drop_link_symptoms(findings))


def merge_host_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Link the findings about whole hosts to their root causes, and merge them for display."""
    linked = link_host_findings(findings)
    return sorted(merge_identical_findings(_merge_timeouts(linked)), key=_importance)


def link_host_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Link each symptom to its root cause, and sort the findings.

    A possible cause of packet loss, such as a qdisc, is dropped if no loss was traced to it.
    """
    findings = link_unknown_hosts(_drop_outdated_host_states([*findings]))
    linked = _link_causes(_drop_link_symptoms(findings), _has_same_subject)
    kept = [finding for finding in linked if finding.category not in _EXPLAINS or _explains_symptom(finding)]
    return sorted(kept, key=_importance)


def _drop_outdated_host_states(findings: Sequence[Finding]) -> list[Finding]:
    """Drop the findings that call a host connected, if the host was lost during the check.

    Presence assumes that the tunnel to such a host works, until its own probes have timed out. An isolated host has
    lost all its peers, although its finding refers to only one.
    """
    unreachable = {finding.other_host for finding in findings if finding.has_code(*UNREACHABLE_HOSTS)}
    isolated = {finding.host for finding in findings if finding.has_code(codes.MESH_ISOLATED)}
    unanswered = (finding for finding in findings if finding.has_code(codes.ROUTER_UNRESPONSIVE))
    lost = {finding.host for finding in unanswered if finding.host in unreachable or finding.other_host in isolated}
    return [
        finding
        for finding in findings
        if not (finding.has_code(codes.ROUTER_UNRESPONSIVE) and finding.host in lost)
        and not (finding.has_code(codes.PEER_TUNNEL_ONLY) and finding.other_host in lost)
    ]


def link_unknown_hosts(findings: Sequence[Finding], suspects: Sequence[Finding] = ()) -> list[Finding]:
    """Make each host whose containers are unknown the cause of the findings that assume a container's absence.

    The result includes those `suspects` that are about such a host, unless `findings` already name that host.
    """
    named = {finding.other_host or finding.host for finding in findings if _is_about_absent_host(finding)}
    added = [suspect for suspect in suspects if not named.issuperset(_hidden_host(suspect))]
    findings = [*(suspect.qualified(Qualifier.UNCONFIRMED) for suspect in added), *findings]
    hosts = {host for finding in findings for host in _hidden_host(finding)}
    errors = [finding for finding in findings if assumes_absence(finding) and is_broken(finding)]
    return [
        as_cause_of(finding, errors[0]) if errors and _hidden_host(finding) else defer_fix(finding, hosts)
        for finding in findings
    ]


def _hidden_host(finding: Finding) -> list[str]:
    """Return the host whose containers are unknown because of a finding, if any."""
    if not finding.has_code(*_HIDING_CONTAINERS):
        return []
    host = finding.other_host if finding.has_code(*UNREACHABLE_HOSTS) else finding.host
    return [host] if host else []


def _is_about_absent_host(finding: Finding) -> bool:
    """Return whether a finding says that a host's containers are unknown, or says why."""
    return finding.has_code(*_HIDING_CONTAINERS) or codes.PEER_UNREACHABLE.code in codes.symptoms_of(finding)


def _importance(finding: Finding) -> tuple[int, ...]:
    """Return the sort key of plain `weave check`. A silent router changes the exit status, unlike other warnings."""
    return (
        _ORDER.index(severity_of(finding)),
        bool(finding.explained_by),
        not finding.has_code(codes.ROUTER_UNRESPONSIVE, codes.ROUTER_MUST_RESTART),
        not _is_about_absent_host(finding),
        codes.basis_of(finding) is Basis.NOT_TESTED,
        _is_outage(finding),
        _is_outage(finding) and finding.container is None,
    )


def _is_outage(finding: Finding) -> bool:
    """Return whether a finding says what clients see. Any other error may be its cause."""
    return finding.category in _OUTAGE_CATEGORIES or finding.has_code(codes.SERVICE_DOWN, codes.SERVICE_EMPTY)


def _merge_timeouts(findings: list[Finding]) -> list[Finding]:
    """Replace the findings about tests that timed out with the first of them, which then counts the others."""
    timeouts = list(dict.fromkeys(finding for finding in findings if finding.has_code(*TIMEOUTS)))
    if len(timeouts) < 2:
        return findings
    first, *others = timeouts
    hosts = abbreviate_list(sorted({finding.host for finding in others} - {""}), MAX_HOSTS)
    more = f"{pluralise(len(others), 'more test')} timed out" + (f" on {hosts}" if hosts else "")
    merged = replace(first, cause=f"{first.cause} ({more})")
    return [*(finding for finding in findings if not finding.has_code(*TIMEOUTS)), merged]


def link_path_causes(
    findings: Sequence[Finding], suspects: Sequence[Finding], hosts_by_loss: Mapping[str, Collection[str]]
) -> list[Finding]:
    """Link the symptoms of a path to their root causes on the same hosts. Add those `suspects` that are such a cause.

    Any host on a path may have lost its probes, so `hosts_by_loss` has these hosts for the code of each such symptom.
    """

    def is_related(cause: Finding, symptom: Finding) -> bool:
        if symptom.category == "names":
            return _is_about_same_host(cause, symptom)
        hosts = hosts_by_loss.get(symptom.code, (symptom.host, symptom.other_host))
        return (cause.other_host or cause.host) in hosts or cause.has_code(codes.LAN_UNREACHABLE, codes.MESH_ISOLATED)

    known = {(finding.code, finding.host) for finding in findings}
    relevant = [
        suspect.qualified(Qualifier.UNCONFIRMED)  # a fault of a host is as severe as its effect on this path
        for suspect in suspects
        if (suspect.code, suspect.host) not in known
        and any(finding.code in codes.symptoms_of(suspect) and is_related(suspect, finding) for finding in findings)
    ]
    roots = [suspect for suspect in _link_causes(relevant, is_related) if not suspect.explained_by]
    linked = _link_causes([*roots, *findings], is_related)
    return sorted(linked, key=lambda finding: (_ORDER.index(severity_of(finding)), bool(finding.explained_by)))


def as_cause_of(cause: Finding, symptom: Finding) -> Finding:
    """Return a root cause that is at least as severe as its symptom."""
    if is_broken(symptom):
        return cause.qualified(Qualifier.EXPLAINS_FAILURE)
    return cause.qualified_if(not is_broken(cause), Qualifier.EXPLAINS_WARNING)


def _explains_symptom(cause: Finding) -> bool:
    return not cause.qualifiers.isdisjoint(_EXPLAINING)


def _link_causes(findings: Sequence[Finding], is_related: Callable[[Finding, Finding], bool]) -> list[Finding]:
    """Apply `FindingType.explains`: name the root cause in each symptom, and raise that cause to the symptom."""
    linked = list(findings)
    for cause_index, cause in enumerate(findings):
        symptom_codes = codes.symptoms_of(cause)
        for index, symptom in enumerate(linked) if symptom_codes else ():
            if symptom.code in symptom_codes and is_related(cause, symptom):
                linked[cause_index] = as_cause_of(linked[cause_index], symptom)
                linked[index] = replace(symptom, explained_by=symptom.explained_by or cause.code)
    return linked


def _has_same_subject(cause: Finding, symptom: Finding) -> bool:
    """Return whether two findings are about one container. The outages of a host's fault are those of that host."""
    if cause.container_ids and symptom.code in CONTAINER_OUTAGES + ROUTING_OUTAGES:
        return not cause.container_ids.isdisjoint(symptom.container_ids)
    return _is_about_same_host(cause, symptom)


def _is_about_same_host(cause: Finding, symptom: Finding) -> bool:
    if cause.has_code(codes.RUNTIME_UNRESPONSIVE) and assumes_absence(symptom):  # of a container on any host
        return True
    if cause.other_host and symptom.other_host:
        return cause.other_host in (symptom.host, symptom.other_host)
    return bool(symptom.host) and symptom.host in (cause.host, cause.other_host)


def _drop_link_symptoms(findings: Iterable[Finding]) -> list[Finding]:
    """Keep one finding for each fault between two hosts: its cause if that is known, or else its worst symptom."""
    merged = _merge_symptoms_into_causes(list(findings))
    return list(
        _deduplicate_link_findings([finding for finding in merged if not _is_symptom_of_other_finding(finding, merged)])
    )


def merge_identical_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Fold the findings that would print the same line. This comes last, and decides nothing about any finding."""
    groups: dict[tuple[str, ...], list[Finding]] = {}
    for finding in findings:
        key = severity_of(finding), finding.category, finding.text, finding.other_host, finding.explained_by
        groups.setdefault(key, []).append(finding)
    return sort_by_severity(map(_merge_across_hosts, groups.values()))


def sort_by_severity(findings: Iterable[Finding]) -> list[Finding]:
    """Sort findings: the most severe first, and root causes before symptoms."""
    return sorted(
        findings,
        key=lambda finding: (
            _ORDER.index(severity_of(finding)),
            bool(finding.explained_by),
            finding.category == PACKETS,
        ),
    )


def _is_symptom_of_other_finding(finding: Finding, findings: Sequence[Finding]) -> bool:
    """Return whether a finding about two hosts is a symptom of another finding."""
    if finding.has_code(codes.LINK_NO_REPLY) and any(
        cause.has_code(codes.ROUTER_UNRESPONSIVE) and cause.host == finding.other_host for cause in findings
    ):
        return True  # a hung router does not start its sleeve
    pair = {finding.host, finding.other_host}
    return finding.other_host != "" and any(
        _RANKS.get(finding.category, 9) < _RANKS.get(cause.category, -1)
        and cause.host in pair
        and (cause.other_host in pair or (cause.other_host and cause.category == "firewall"))  # reported only once
        and (
            is_broken(cause)
            or (severity_of(cause) == severity_of(finding) and codes.basis_of(finding) is not Basis.MEASURED)
        )
        for cause in findings
    )


def _merge_symptoms_into_causes(findings: list[Finding]) -> list[Finding]:
    """Merge each link symptom (such as packet loss) into the finding that explains it, as evidence.

    A limit on pings goes first, and stays a warning: the measurement says nothing about other traffic.
    """
    for cause in sorted(findings, key=lambda finding: not finding.has_code(codes.PING_LIMITED)):
        symptoms = [
            finding
            for finding in findings
            if finding.category in _RANKS
            and finding.other_host
            and finding is not cause
            and severity_of(finding) != NOTE
            and codes.basis_of(finding) in _explainable_link_problems(cause)
            and cause.host in (finding.host, finding.other_host)
        ]
        if not symptoms:
            continue
        explained = replace(cause, evidence=symptoms[0].cause)
        if cause.has_code(codes.PING_LIMITED):
            explained = explained.qualified(Qualifier.EXPLAINS_WARNING)
        else:
            explained = as_cause_of(explained, symptoms[0])
        links = [symptom for symptom in symptoms if symptom.category == LINK]  # others may have another cause
        findings = [explained if finding is cause else finding for finding in findings if finding not in links]
    return findings


def _explainable_link_problems(cause: Finding) -> frozenset[Basis]:
    """Return the bases of the link problems that `cause` can explain."""
    if cause.category == "sleeve" and is_broken(cause):
        return _MEASURED | _REPORTED
    if cause.has_code(codes.FIREWALL_MAY_DROP):
        return _MEASURED
    return _EXPLAINS.get(cause.category, frozenset())


def _deduplicate_link_findings(findings: Sequence[Finding]) -> Iterable[Finding]:
    """If both directions of a link have a finding, keep only the more severe finding."""
    worst: dict[frozenset[str], Finding] = {}
    for finding in findings:
        if finding.category == LINK and finding.other_host:
            pair = frozenset((finding.host, finding.other_host))
            if pair not in worst or _ORDER.index(severity_of(finding)) < _ORDER.index(severity_of(worst[pair])):
                worst[pair] = finding
    yield from (
        finding
        for finding in findings
        if finding.category != LINK
        or not finding.other_host
        or worst[frozenset((finding.host, finding.other_host))] is finding
    )


def _merge_across_hosts(identical: Sequence[Finding]) -> Finding:
    """Merge identical findings of several hosts into one finding, which `weave check --fix` does not repair."""
    hosts = list(dict.fromkeys(finding.host for finding in identical))
    merged = identical[0].affecting(*(container for finding in identical for container in finding.affected_ids))
    if len(hosts) == 1:
        return merged
    more = f" and {len(hosts) - MAX_HOSTS} others" if len(hosts) > MAX_HOSTS else ""
    return replace(merged, host=HOST_SEPARATOR.join(hosts[:MAX_HOSTS]) + more, is_safe_to_fix=False)
