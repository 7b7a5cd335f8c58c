"""Format the status of the policy controller as sentences. No I/O."""

from collections.abc import Iterator, Mapping, Sequence


def status_without_npc(*, has_objects: bool) -> dict[str, object]:
    """Return the status of a host on which the router runs no policy controller. `has_objects` describes the set."""
    reason = "`weave-npc --wipe` has freed this host" if has_objects else "this host enforces no policy"
    return {"ready": False, "running": False, "trouble": reason}


def status_messages(report: Mapping[str, object]) -> Iterator[str]:
    """Yield the policy controller's status as sentences, the most important first, then a line per policy warning."""
    if report.get("running") is False:
        yield f"weave-npc does not run, because {report['trouble']}."
        return
    problems = _npc_status_errors(report)
    yield "Policy is enforced." if report.get("ready") else "Policy is not enforced as it should be."
    for problem in problems:
        yield f"Problem: {problem}."
    yield (
        f"{_format_count(report.get('policies'), 'NetworkPolicy', 'NetworkPolicies')} and "
        f"{_format_count(report.get('cluster_policies'), 'ClusterNetworkPolicy', 'ClusterNetworkPolicies')} apply to "
        f"{_format_count(report.get('pods'), 'pod', 'pods')}, {report.get('local_pods', 0)} on this host."
    )
    http_ports = _status_section(report, "http").get("servers")
    if http_ports:
        yield f"HTTP rules filter the requests to {_format_count(http_ports, 'port', 'ports')} of pods on this host."
    limitations = _status_section(report, "http").get("limitations")
    for limitation in limitations if isinstance(limitations, Sequence) else ():
        yield f"On ports with HTTP rules: {limitation}."
    source = _status_section(report, "source")
    if source.get("well"):
        yield f"Source of the policies: {source.get('state')}."
    if _status_section(report, "network").get("version"):
        yield f"Policies of the network: {_status_section(report, 'network').get('state')}."
    pending = report.get("pending")
    if isinstance(pending, Sequence) and pending:
        yield f"Closed until the API server reports the pod and its namespace: {', '.join(map(str, pending))}."
    if report.get("reports"):
        yield f"Refused packets are counted but not logged: {report['reports']}."
    times = _status_section(report, "times")
    if times:
        yield (
            f"The last change took {_format_milliseconds(times, 'compile_s')} to compile and "
            f"{_format_milliseconds(times, 'enforce_s')} to load."
        )
    warnings = report.get("problems")
    for problem in warnings if isinstance(warnings, Sequence) else ():
        yield f"! {problem['object']}: {problem['problem']}"


def _npc_status_errors(report: Mapping[str, object]) -> Sequence[str]:
    """Return the errors in the policy controller's status, including a failure to read the policies."""
    source = _status_section(report, "source")
    router = _status_section(report, "router")
    errors = [str(report["trouble"])] if report.get("trouble") else []
    if source and not source.get("well") and str(source.get("state")) not in "".join(errors):
        errors.append(f"the policies cannot be read: {source.get('state')}")
    if _status_section(report, "names").get("trouble"):
        errors.append(f"rules by domain name learn no addresses: {_status_section(report, 'names')['trouble']}")
    if _status_section(report, "http").get("trouble"):
        errors.append(f"HTTP rules allow no requests: {_status_section(report, 'http')['trouble']}")
    if router.get("trouble"):
        errors.append(f"the router's endpoints are not known: {router['trouble']}")
    return errors


def _status_section(report: Mapping[str, object], name: str) -> Mapping[str, object]:
    section = report.get(name)
    return section if isinstance(section, Mapping) else {}


def _format_count(value: object, singular: str, plural: str) -> str:
    return f"{value or 0} {singular if value == 1 else plural}"


def _format_milliseconds(times: Mapping[str, object], name: str) -> str:
    value = times.get(name)
    return f"{1000 * value:.1f} ms" if isinstance(value, float | int) else "?"
