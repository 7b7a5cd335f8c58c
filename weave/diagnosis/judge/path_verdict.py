"""Decide whether one path works. No I/O.

A path works only if every port that the destination serves works.
"""

from collections.abc import Iterable

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import OK, is_broken, severity_of
from weave.diagnosis.results import PathCheckResult, ProbeResult

THIRD_PARTY_DNAT = (codes.REDIRECTED_BY_HOST, codes.DNAT_BY_HOST, codes.DNAT_IN_CONTAINER, codes.INTERCEPTED_BY_HOST)
FIREWALL_DENIALS = (codes.FIREWALL_DROPS, codes.FIREWALL_DROPS_SOURCE)
PORT_RULES = (codes.POLICY_DENIES, *FIREWALL_DENIALS, codes.FIREWALL_DROPS_ROUTED, codes.FIREWALL_MAY_DROP)
"""The rules that may close one port on purpose."""
HOST_STEPS = frozenset({"firewall", "forward", "limit"})
"""The steps that apply to a host which forwards or receives a connection on the LAN."""
SILENT_UDP = (codes.UDP_ARRIVED, codes.UDP_UNCONFIRMED)


def failed_flow_names(path: PathCheckResult) -> list[str]:
    """Return the probed protocols and ports that failed. ICMP counts only if no port is served."""
    return [probes.flow_name for probes in probes_that_decide_verdict(path) if probes.has_failed]


def probes_that_decide_verdict(path: PathCheckResult) -> list[ProbeResult]:
    """Return the probes of the served ports. If there are none, return those that a proxy answered, or else all."""
    if path.flows_expected_to_connect:
        return [probes for probes in path.probe_results if probes.flow_name in path.flows_expected_to_connect]
    return [probes for probes in path.probe_results if probes.is_answered_by_http_proxy] or list(path.probe_results)


def has_mixed_port_results(path: PathCheckResult) -> bool:
    """Return whether some served ports of a path work, and others fail."""
    return 0 < len(failed_flow_names(path)) < len(path.flows_expected_to_connect)


def is_ipv6_disabled_in_source(path: PathCheckResult) -> bool:
    """Return whether the client has disabled IPv6, so that it uses only the IPv4 addresses of a name."""
    return any(step.has_code(codes.IPV6_DISABLED) for step in path.trace.directions[0].steps)


def is_route_missing_in_source(path: PathCheckResult) -> bool:
    """Return whether the client has no route to the destination."""
    return any(probes.verdict.has_code(codes.PROBES_NO_ROUTE) for probes in path.probe_results) or any(
        step.has_code(codes.DEFAULT_ROUTE_MISSING) for step in path.trace.directions[0].steps
    )


def is_path_working(path: PathCheckResult) -> bool:
    """Return whether every port that the destination serves works. If it serves none, one reply is enough.

    Unanswered UDP probes, or a single lost probe, count as a failure only if the trace found a fault or a dead host.
    """
    deciding = probes_that_decide_verdict(path)
    answered = {
        probes.flow_name
        for probes in deciding
        if probes.is_answered
        or _is_answered_by_nat_target(probes)
        or probes.verdict.has_code(codes.PADDED_SYNS_DROPPED)
    }
    if answered and answered.issuperset(path.flows_expected_to_connect):
        return True
    has_fault = any(is_broken(step) or step.has_code(codes.TRACE_HOST_UNREACHABLE) for step in path.trace.all_steps())
    return (
        len(deciding) >= max(1, len(path.flows_expected_to_connect)) and not failed_flow_names(path) and not has_fault
    )


def _is_answered_by_nat_target(probes: ProbeResult) -> bool:
    """Return whether the target of another program's NAT rule answered. The direct path may be closed on purpose."""
    return probes.verdict.has_code(*THIRD_PARTY_DNAT) and not probes.has_failed


def list_problems(steps: Iterable[Finding]) -> list[Finding]:
    """Return the trace steps that did not pass."""
    return [step for step in steps if severity_of(step) != OK]


def list_faults(steps: Iterable[Finding]) -> list[Finding]:
    """Return the trace steps that stop the packet."""
    return [step for step in steps if is_broken(step)]
