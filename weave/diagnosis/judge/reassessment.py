"""Qualify the errors of probes that prove nothing about the connection that the user asked about. No I/O."""

from collections.abc import Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.check import PACKETS
from weave.api.diagnosis.findings import Basis, Finding, FindingType, Host, Qualifier
from weave.api.diagnosis.severity import OK, is_broken, severity_of
from weave.diagnosis.categories import QUALITY
from weave.diagnosis.findings.paths.packets import SIZE
from weave.diagnosis.judge.causes import merge_findings
from weave.diagnosis.judge.path_verdict import (
    PORT_RULES,
    failed_flow_names,
    has_mixed_port_results,
    is_path_working,
    probes_that_decide_verdict,
)
from weave.diagnosis.render.messages import (
    Reach,
    describe_destination,
    make_fix_conditional,
    name_flows,
    summarise_bgp_outage,
    summarise_paths,
)
from weave.diagnosis.results import CheckResult, PathCheckResult, ProbeResult

CLOSED_PORT_SYMPTOMS = (
    codes.CONNECTION_REFUSED,
    codes.PROBES_REJECTED,
    codes.PROBES_UNANSWERED,
    codes.PROBES_LOST_OUTSIDE,
)
"""The verdicts on probes that a closed port causes if the rule is unknown."""
LARGE_PING_SYMPTOMS = (codes.LARGE_PINGS_LOST, codes.LARGE_REPLIES_NOT_TESTED, codes.LARGE_REPLIES_FRAGMENTED)
UNSENT_PROBES = (codes.PROBE_ROUTER_UNRESPONSIVE, codes.PROBE_RESPONSE_INVALID, codes.PROBES_FAILED)
UNCERTAIN_DROPS = (codes.FIREWALL_MAY_DROP, codes.FIREWALL_LIMIT)
PROBE_FILTERS = (codes.CONNECTION_LIMIT, codes.FIREWALL_MATCHES_CLIENT)
"""The rules that stop the probes because they come in a burst, or from the address of the backend's own host."""
LOSSES_BELOW_FIREWALL = (codes.PROBES_LOST_IN_TUNNEL, codes.NEIGHBOUR_UNRESOLVED)
"""The verdicts on probes that no firewall rule for the probes' flow can cause."""
LOSSES_BEYOND_GATEWAY = (codes.PROBES_LOST_OUTSIDE, codes.REJECTED_UPSTREAM)
"""The verdicts on probes that have left weave's hosts, and did not return."""


def filtered_probe_warnings(paths: Sequence[PathCheckResult], findings: Sequence[Finding]) -> list[Finding]:
    """Return all findings as warnings if rules that treat the probes unlike clients can explain all errors."""
    errors = [finding for finding in findings if is_broken(finding)]
    is_explained = all(
        error.has_code(*UNCERTAIN_DROPS, codes.LARGE_SEGMENTS_LOST)
        or (error.category == PACKETS and not error.has_code(*LOSSES_BELOW_FIREWALL))
        for error in errors
    )
    if not (errors and is_explained and any(map(_has_probe_filter, paths))):
        return []
    traced = (path for path in paths if not path.trace.destination.is_service)
    if not all(is_path_working(path) or _has_probe_filter(path) for path in traced):
        return []
    rules = merge_findings(
        replace(step, host=direction.host)
        for path in paths
        for direction in path.trace.directions
        for step in direction.steps
        if step.has_code(*PROBE_FILTERS)
    )
    others = [finding for finding in findings if not finding.has_code(*PROBE_FILTERS)]
    return [*rules, *(_as_unconfirmed(finding, Qualifier.PROBES_FILTERED) for finding in others)]


def _as_unconfirmed(finding: Finding, qualifier: Qualifier = Qualifier.UNCONFIRMED) -> Finding:
    """Return an error as a warning whose fix is conditional. Return any other finding unchanged."""
    if not is_broken(finding):
        return finding
    return make_fix_conditional(finding).qualified(qualifier)


def _has_probe_filter(path: PathCheckResult) -> bool:
    return any(step.has_code(*PROBE_FILTERS) for step in path.trace.all_steps())


def unsent_probe_warnings(paths: Sequence[PathCheckResult], findings: Sequence[Finding]) -> list[Finding]:
    """Return all findings as warnings if a router sent no probes, and no test found a fault. Its host may forward."""
    errors = [finding for finding in findings if is_broken(finding)]
    is_untested = all(codes.basis_of(error) is Basis.NOT_TESTED for error in errors)
    is_unsent = any(error.has_code(*UNSENT_PROBES) for error in errors)
    if not (is_unsent and is_untested) or any(map(failed_flow_names, paths)):
        return []
    return [finding.qualified_if(is_broken(finding), Qualifier.ROUTER_SILENT) for finding in findings]


def reassess_ping_findings(path: PathCheckResult) -> list[Finding]:
    """Return the path's `dns_and_quality_findings`, after comparing the results of ping with those of TCP and UDP.

    Firewalls often limit or block ICMP. So lost pings are only a warning if the ports work, and large packets are
    untested if neither a ping nor a full-sized TCP segment was answered.
    """
    steps, ports = (
        list(path.dns_and_quality_findings),
        [probes for probes in probes_that_decide_verdict(path) if probes.protocol != "icmp"],
    )
    size_steps = [step for step in steps if step.category == SIZE]
    if lost := [step for step in size_steps if severity_of(step) != OK]:
        return [*(step for step in steps if step.category not in (SIZE, QUALITY)), replace(lost[0], category=QUALITY)]
    if not path.flows_expected_to_connect and any(probes.has_failed for probes in ports):  # a guessed port
        return [_as_unconfirmed(step) if step.category == QUALITY else step for step in steps]
    if not ports or any(map(_has_failed_probe, ports)):
        return steps
    if any(not probes.has_passed or probes.protocol == "sctp" for probes in ports):
        return [_as_unconfirmed(step) if step.category == QUALITY else step for step in steps]
    flows, target = name_flows(ports), path.trace.destination.user_argument
    if any(probes.protocol == "icmp" and not probes.answered_count for probes in path.probe_results):
        if not size_steps:
            return [*steps, codes.LARGE_PACKETS_NOT_TESTED.finding(flows=flows, target=target)]
        if not path.trace.destination.is_on_overlay:  # in the overlay, the routers probe both directions
            return [*steps, codes.DOWNLOADS_NOT_TESTED.finding(target=target)]
    if any(step.has_code(codes.SEGMENTS_CLAMPED) for step in steps):  # TCP sends no packet of the pings' size
        steps = [step for step in steps if not step.has_code(*LARGE_PING_SYMPTOMS)]
    if large_pings := next((step for step in steps if step.has_code(codes.LARGE_PINGS_LOST)), None):
        others = [step for step in steps if step is not large_pings]
        if not path.trace.destination.is_on_overlay:
            return [*others, codes.MTU_BLACK_HOLE.finding(target=target, evidence=large_pings.evidence)]
        if not size_steps:  # no TCP segment contradicts the pings
            return steps
        steps = [*others, codes.LARGE_REPLIES_NOT_TESTED.finding(target=target, evidence=large_pings.evidence)]
    return [
        codes.PINGS_LOST.finding(flows=flows, target=target, evidence=step.evidence)
        if step.category == QUALITY and is_broken(step)
        else step
        for step in steps
    ]


def _has_failed_probe(probes: ProbeResult) -> bool:
    return probes.has_failed or probes.verdict.has_code(codes.PROBES_PARTLY_LOST, codes.HANDSHAKE_INCOMPLETE)


def reassess_sctp_probes(probes: ProbeResult) -> ProbeResult:
    """Return the probes of a flow, with a warning in place of a failure if pings were sent in place of SCTP."""
    is_lost_ping = probes.protocol == "sctp" and probes.verdict.category == PACKETS
    return replace(probes, verdict=_as_unconfirmed(probes.verdict)) if is_lost_ping else probes


def reassess_check_without_port(result: CheckResult) -> CheckResult:
    """Turn the errors into warnings if they show only closed ports, and the client may use another port.

    A firewall may close a port on which a container listens, but not a port that a service declares.
    """
    paths = result.path_results
    if not result.errors:
        return result
    destination = paths[0].trace.destination
    closing: tuple[FindingType, ...] = ()
    unknown_port = []
    if all(is_path_working(path) or has_mixed_port_results(path) for path in paths):
        closing = (codes.POLICY_DENIES,) if destination.virtual_server else (*PORT_RULES, *CLOSED_PORT_SYMPTOMS)
    elif not destination.is_on_overlay and not any(path.flows_expected_to_connect for path in paths):
        closing = (*PORT_RULES, *CLOSED_PORT_SYMPTOMS)
        unknown_port = [codes.PORT_UNKNOWN.finding(result.errors[0].host, destination=describe_destination(paths[0]))]
    if not all(error.has_code(*closing) for error in result.errors):
        return result
    findings = [finding.qualified_if(is_broken(finding), Qualifier.PORT_NOT_SPECIFIED) for finding in result.findings]
    if not unknown_port:
        return replace(result, findings=findings)
    return replace(
        result,
        findings=[*unknown_port, *(finding for finding in findings if not finding.has_code(codes.PROBES_LOST_OUTSIDE))],
        summary=summarise_paths(paths[:1], Reach.LIKELY),
        has_failed_path=False,
    )


def reassess_loss_beyond_gateway(
    result: CheckResult, router_warnings: Sequence[Finding], *, is_partitioned: bool = False
) -> CheckResult:
    """Turn the errors into warnings if they show only that a host's probes from the LAN did not arrive.

    A router need not hairpin the packets of a host. A reply on another port shows that it does, and a host without
    any BGP session confirms the failure. An ACL may separate the hosts but admit clients; in a partition, however,
    the probes may have gone to an unreachable host.
    """
    losses: tuple[FindingType, ...] = LOSSES_BEYOND_GATEWAY
    if not is_partitioned:
        losses += (codes.PROBES_LOST_ON_LAN, codes.NOT_AN_EXTERNAL_IP)
    if not result.errors or not all(error.has_code(*losses) for error in result.errors):
        return result
    if any(is_broken(warning) and warning.has_code(codes.BGP_SESSION_DOWN) for warning in router_warnings):
        return result
    failing = [path for path in result.path_results if not is_path_working(path)]
    if not failing or not all(map(_may_lack_hairpinning, failing)):
        return result
    return replace(
        result,
        findings=[_as_unconfirmed(finding, Qualifier.SENT_FROM_HOST) for finding in result.findings],
        summary=summarise_paths(failing[:1], Reach.LIKELY),
        has_failed_path=False,
    )


def add_bgp_outage(result: CheckResult, router_warnings: Sequence[Finding], host: Host) -> CheckResult:
    """Add a warning if the LAN was not tested, and `host` has lost all its BGP sessions."""
    outages = [
        warning for warning in router_warnings if is_broken(warning) and warning.has_code(codes.BGP_SESSION_DOWN)
    ]
    if result.errors or not outages or not any(finding.has_code(codes.LAN_NOT_TESTED) for finding in result.findings):
        return result
    return replace(
        result,
        findings=[
            *(replace(outage, host=host).qualified(Qualifier.PROBES_PASSED) for outage in outages),
            *result.findings,
        ],
        summary=summarise_bgp_outage(result.path_results[0]),
    )


def _may_lack_hairpinning(path: PathCheckResult) -> bool:
    source, destination = path.trace.source, path.trace.destination
    if not destination.is_service:  # the gateway, or a host with a VPN, may route the container range
        is_routed = destination.is_on_overlay
    else:
        is_routed = not any(probes.verdict.has_code(codes.NOT_AN_EXTERNAL_IP) for probes in path.probe_results)
    return (
        not source.is_on_overlay
        and is_routed
        and not any(
            probes.answered_count or any(hop.probe_count for hop in probes.hops[1:]) for probes in path.probe_results
        )
    )


def has_unexplained_loss(result: CheckResult) -> bool:
    """Return whether probes were lost without a known cause. A qdisc may only have delayed them."""
    return bool(result.errors) and all(
        error.category in (PACKETS, QUALITY) or error.has_code(codes.QDISC) for error in result.errors
    )
