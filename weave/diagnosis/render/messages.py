"""Word the summaries and the messages that the judge composes. No I/O, and no decision about any finding."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from enum import StrEnum

from weave.api import codes
from weave.api.diagnosis.check import pluralise
from weave.api.diagnosis.findings import Finding
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.categories import QUALITY
from weave.diagnosis.observations import ConnectionObservations, IngressProbe
from weave.diagnosis.results import HopPacketCounts, PathCheckResult, ProbeResult
from weave.model.addresses import IPAddress

MAX_LISTED = 3
"""The maximum number of untested ports and sites that a note names."""


class Reach(StrEnum):
    """The verb of a summary."""

    CERTAIN = "reaches"
    LIKELY = "may reach"
    UNLIKELY = "may not reach"
    FAILED = "does not reach"


def summarise_connection(observed: ConnectionObservations, reach: Reach) -> str:
    """Return the summary of a check that has probed no path."""
    return f"{observed.source} {reach} {observed.destination}"


def summarise_paths(paths: Sequence[PathCheckResult], reach: Reach) -> str:
    """Return the summary of some paths from one source."""
    destinations = dict.fromkeys(map(describe_destination, paths))
    return f"{paths[0].trace.source.user_argument} {reach} {', '.join(destinations)}"


def summarise_failed_paths(failures: Sequence[tuple[PathCheckResult, Sequence[str]]]) -> str:
    """Return the summary of some paths. A path comes with its failed flows if other flows work."""
    failed = (describe_destination(path) + (f" on {', '.join(flows)}" if flows else "") for path, flows in failures)
    return f"{failures[0][0].trace.source.user_argument} {Reach.FAILED} {', '.join(failed)}"


def summarise_bgp_outage(path: PathCheckResult) -> str:
    """Return the summary of a path that works only for the hosts."""
    return f"external clients {Reach.UNLIKELY} {describe_destination(path)}"


def describe_destination(path: PathCheckResult) -> str:
    """Return the name of the destination, followed by its address unless the name is the address."""
    endpoint = path.trace.destination
    return (
        endpoint.user_argument
        if endpoint.user_argument == str(endpoint.address)
        else f"{endpoint.user_argument} ({endpoint.address})"
    )


def name_flows(results: Iterable[ProbeResult]) -> str:
    """Return the protocols and ports of some probes."""
    return ", ".join(probes.flow_name for probes in results)


def name_failing_address(error: Finding, address: IPAddress, *, with_version: bool) -> Finding:
    """Put an address before its error, because another address of the same name works."""
    version = f"over IPv{address.version} " if with_version else ""
    return replace(error, cause=f"{version}to {address}: {error.cause}")


def name_failing_target(error: Finding, target: str) -> Finding:
    """Put a service IP or a VIP before the error of its path."""
    return replace(error, cause=f"{target} does not work: {error.cause}")


def add_last_hop(failed_lookup: Finding, hop: HopPacketCounts) -> Finding:
    """Say how far the DNS queries have got."""
    return replace(failed_lookup, cause=f"{failed_lookup.cause}: the queries were last seen at {hop}")


def add_egress_path(verdict: Finding, steps: Iterable[Finding]) -> Finding:
    """Add the steps by which the host forwards lost probes to the evidence."""
    return replace(verdict, evidence="; ".join(filter(None, (verdict.evidence, "".join(step.text for step in steps)))))


def make_fix_conditional(error: Finding) -> Finding:
    """Word the fix of an error that a real client may not have."""
    return replace(error, remedy=error.remedy and f"only if the real client fails too, {error.remedy}")


def describe_denied_query(name: str, path: PathCheckResult, policy_denial: Finding) -> Finding:
    """Return the finding for a lookup that policy denies. Its fix does not blame the resolver."""
    source, destination = path.trace.source, path.trace.destination
    cause = f"network policy blocks DNS queries from {source.address} to {destination.address}"
    denial = codes.DNS_QUERY_DENIED.finding(container=source.display_name, name=name, cause=cause)
    return replace(denial.with_root_cause(policy_denial), remedy=denial.remedy, fix_command="")


def support_with(cause: Finding, symptom: Finding) -> Finding:
    """Give a cause without evidence the measurement of a probe burst, or else the message of its symptom."""
    measurement = symptom.evidence if symptom.category == QUALITY else ""
    return replace(cause, evidence=cause.evidence or measurement or symptom.cause)


def describe_failed_connection(summary: str, error: Finding, failures: Sequence[Finding]) -> Finding:
    """Put the client and the server before the error of a connection, and quote the first failure of a client."""
    described = replace(error, cause=f"{summary}: {error.cause}" if summary else error.cause)
    return described.with_evidence(failures[0]) if failures else described


def describe_untested_clients(servers: Sequence[str]) -> list[Finding]:
    """Return a warning for each server. `servers` names it once for each client whose connection was not probed."""
    return [
        codes.ADDRESS_NOT_TESTED.finding(
            target=f"the connection from {pluralise(count, 'more client')} to {server}",
            error="the check has reached its limit",
        )
        for server, count in Counter(servers).items()
    ]


def describe_untested_ingress(probes: Sequence[IngressProbe]) -> list[Finding]:
    """Return a note for each reason why ports or sites were not tested."""
    untested: dict[str, set[str]] = {}
    for probe in probes:
        if probe.untested_reason:
            untested.setdefault(probe.untested_reason, set()).add(f"{probe.target} on {probe.host}")
    return [
        codes.INGRESS_NOT_TESTED.finding(reason=reason, targets=abbreviate_list(sorted(targets), MAX_LISTED))
        for reason, targets in sorted(untested.items())
    ]
