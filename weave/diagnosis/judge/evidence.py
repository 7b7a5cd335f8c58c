"""Decide which errors of plain `weave check` the state of the whole network confirms. No I/O.

A host evaluates its own settings, and cannot know whether traffic depends on them. So an error becomes a warning if no
failure was observed where the setting would cause one, or if nothing uses what has failed. No finding is dropped.
"""

from collections.abc import Collection, Sequence

from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, Basis, Finding, Host, Qualifier
from weave.api.diagnosis.severity import NOTE, is_broken, severity_of
from weave.diagnosis.categories import LIMIT, LINK, MTU, QUEUE
from weave.diagnosis.observations import NetworkUsage

PING_FAILURES = (codes.PACKET_LOSS, codes.PATH_FLAPPING, codes.LARGE_PINGS_LOST)
"""The errors of a ping burst, which an ICMP filter also causes."""
LOSS_CAUSES = frozenset({MTU, QUEUE, LIMIT, "sleeve", "underlay"})
"""The categories of findings about one host that can cause loss on all its links."""


def downgrade_unconfirmed_errors(
    findings: Sequence[Finding], usage: NetworkUsage, checked_hosts: Collection[Host]
) -> list[Finding]:
    """Return the unmerged findings of all hosts, with a warning in place of each error that lacks evidence."""
    findings = [
        finding.qualified_if(_is_seen_only_by_ping(finding, findings), Qualifier.UNCONFIRMED) for finding in findings
    ]
    findings = [finding.qualified_if(_is_unused_error(finding, usage), Qualifier.UNUSED) for finding in findings]
    failing = {
        host
        for finding in findings
        if _is_failure_between_hosts(finding)
        for host in (finding.host, finding.other_host)
    } - {NO_HOST}
    without_bgp = {
        finding.host for finding in findings if finding.has_code(codes.BGP_SESSION_DOWN) and is_broken(finding)
    }

    def qualify(error: Finding) -> Finding:
        if error.has_code(codes.BGP_SESSION_DOWN):  # another host may advertise the routes
            return error.qualified_if(not without_bgp.issuperset(checked_hosts), Qualifier.DEGRADED)
        is_unconfirmed = _is_underlay_setting(error) and failing.isdisjoint((error.host, error.other_host))
        return error.qualified_if(is_unconfirmed, Qualifier.UNCONFIRMED)

    return [qualify(finding) if is_broken(finding) else finding for finding in findings]


def _is_seen_only_by_ping(loss: Finding, findings: Sequence[Finding]) -> bool:
    """Return whether pings between two hosts were lost, but neither a router nor a setting confirms the loss."""
    if loss.category != LINK or not loss.has_code(*PING_FAILURES):
        return False
    pair = {loss.host, loss.other_host}

    def confirms(finding: Finding) -> bool:
        if finding.category == LINK and codes.basis_of(finding) is Basis.MEASURED:  # another result of ping
            return False
        affects_all_links = finding.category in LOSS_CAUSES or (
            finding.category == "firewall" and bool(finding.other_host)
        )
        return {finding.host, finding.other_host} == pair or (affects_all_links and finding.host in pair)

    return not any(confirms(finding) for finding in findings if severity_of(finding) != NOTE)


def _is_unused_error(finding: Finding, usage: NetworkUsage) -> bool:
    if finding.has_code(codes.VIP_FAULT):
        return not usage.is_ownerless_vip_in_use
    is_failed_link = is_broken(finding) and finding.category == LINK and bool(finding.other_host)
    return is_failed_link and not usage.idle_hosts.isdisjoint((finding.host, finding.other_host))


def _is_failure_between_hosts(finding: Finding) -> bool:
    """Return whether a router or the probes have observed that two hosts cannot communicate."""
    return (is_broken(finding) and finding.category in (LINK, "mesh")) or finding.has_code(codes.ROUTER_UNRESPONSIVE)


def _is_underlay_setting(finding: Finding) -> bool:
    """Return whether a finding is about a setting of the underlay.

    Policy routing, a VRF, a relay or another tunnel may carry the traffic in spite of such a setting.
    """
    return (
        finding.has_code(codes.PEER_UNROUTABLE, codes.PEER_MISROUTED)
        or finding.category == "underlay"
        or (finding.category == "firewall" and bool(finding.other_host))
        or (finding.category == "forwarding" and finding.has_code(codes.BRIDGE_PORT_DOWN, codes.BRIDGE_PORT_BLOCKED))
    )


def hosts_with_failed_links(findings: Sequence[Finding]) -> set[Host]:
    """Return the hosts to which the findings of one host show a failed link."""
    return {finding.other_host for finding in findings if is_broken(finding)}
