"""Evaluate the probes between pods, and to ClusterIPs. No I/O."""

from collections.abc import Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.judge.path_findings import LISTENER_FAULTS
from weave.diagnosis.judge.path_verdict import SILENT_UDP, list_problems, probes_that_decide_verdict
from weave.diagnosis.results import PathCheckResult, TwoWayTrace

LOSSES_BETWEEN_PODS = (codes.PROBES_LOST_ON_HOST, codes.PROBES_LOST_IN_TUNNEL, codes.NEIGHBOUR_UNRESOLVED)
REJECTIONS = (codes.CONNECTION_REFUSED, codes.PROBES_REJECTED)
CLUSTER_IP_FAILURES = (
    *SILENT_UDP,
    *REJECTIONS,
    codes.PROBES_LOST_BEFORE_BACKEND,
    codes.PROBES_LOST_OUTSIDE,
    codes.REPLIES_DROPPED_BY_CLIENT,
)
"""The verdicts on probes that have left the client, and whose DNAT may be missing in either direction."""


def is_allowed_by_policy(trace: TwoWayTrace) -> bool:
    """Return whether both hosts have evaluated and allowed a connection between two attached containers."""
    return not any(
        step.category in ("policy", "router")
        or step.has_code(
            codes.NOT_ADMITTED, codes.ENDPOINT_MOVED, codes.CONTAINER_NOT_INSPECTED, codes.INTERFACE_MISSING
        )
        for step in list_problems(trace.all_steps())
    )


def has_reached_pod(path: PathCheckResult) -> bool:
    """Return whether the destination pod has answered the probes, and not a firewall that rejects them before."""
    return any(probes.answered_count for probes in path.probe_results) and not _is_rejected_in_transit(path)


def _is_rejected_in_transit(path: PathCheckResult) -> bool:
    return any(
        probes.verdict.has_code(*REJECTIONS) and probes.hops and not probes.hops[-1].probe_count
        for probes in path.probe_results
    )


def pod_network_findings(paths: Sequence[PathCheckResult]) -> list[Finding]:
    """Return an error if no pair of pods connects, and the probes of some pair were lost outside both pods."""
    lost = [
        path
        for path in paths
        if is_allowed_by_policy(path.trace)
        and (
            _is_rejected_in_transit(path)
            or any(probes.verdict.has_code(*LOSSES_BETWEEN_PODS) for probes in path.probe_results)
        )
    ]
    if not lost or any(map(has_reached_pod, paths)):
        return []
    src, dst = lost[0].trace.source, lost[0].trace.destination
    outage = codes.POD_NETWORK_DOWN.finding(
        src.host, source_node=src.host, node=dst.host, source=src.display_name, destination=dst.display_name
    )
    # The port is a guess if the pod has no server.
    faults = (fault for fault in build_check_result(lost[:1]).errors if not fault.has_code(*LISTENER_FAULTS))
    return [outage.with_root_cause(next(faults, lost[0].probe_results[0].verdict).reported_by(src.host))]


def explain_cluster_ip_failure(
    path: PathCheckResult, server: VirtualServer, backends: Sequence[PathCheckResult]
) -> PathCheckResult:
    """Return the path to a ClusterIP, with the client's node as the cause of a failure if all backends answer."""
    src, dst = path.trace.source, path.trace.destination
    direct = [probes for backend in backends for probes in probes_that_decide_verdict(backend)]
    failed = [
        probes
        for probes in path.probe_results
        if probes.verdict.has_code(*CLUSTER_IP_FAILURES)
        and any(other.protocol == probes.protocol for other in direct)
        and (len(backends) == len(server.backends) or not probes.answered_count)  # an untested backend may refuse
    ]
    if not (failed and all(probes.is_answered for probes in direct)):
        return path
    fault = codes.KUBE_SERVICE_NOT_FORWARDED.finding(
        flow=failed[0].flow_name, service=server.name, source=src.display_name, address=dst.address, node=src.host
    )
    return replace(path, trace=replace(path.trace, directions=[replace(path.trace.directions[0], steps=[fault])]))
