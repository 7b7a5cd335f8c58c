"""Identify what findings are about, and `Evaluation`: the findings of all hosts before they are merged. No I/O.

A collector gives each finding its hosts, and its workload if it has one. The subject is the narrowest of these.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Scope, Subject
from weave.api.monitoring.workloads import compose_workload_of
from weave.api.nicknames import list_unique_nicknames
from weave.api.report import Report
from weave.api.text.ids import SHORT_CHARACTERS
from weave.model.names import PeerName

UNREACHABLE_HOSTS = (codes.MESH_ISOLATED, codes.PEER_UNREACHABLE, codes.RANGE_OWNER_UNREACHABLE)
PEER_STATES = (codes.PEER_DOWN, codes.PEER_STOPPED, codes.PEER_RESTARTING)
"""What presence knows about an unreachable host."""

Workloads = Mapping[str, Subject]
"""The workload of each container, by container ID."""


def subject_of(finding: Finding) -> Subject:
    """Return what a finding is about: a host that does not answer, a workload, a link, or its own host."""
    peer, other = finding.host.peer, finding.other_host.peer
    if other and finding.has_code(*UNREACHABLE_HOSTS, *PEER_STATES, codes.PEER_REPLACED):
        return Subject(Scope.REACHABILITY, other)
    if finding.has_code(codes.ROUTER_UNRESPONSIVE):
        return Subject(Scope.REACHABILITY, peer)
    if (workload := workload_of(finding)) is not None:
        return workload
    if _is_about_link(finding):  # either end may report the fault of a link
        return Subject(Scope.LINK, min(peer, other), max(peer, other))
    return Subject(Scope.HOST, peer)


def workload_of(finding: Finding) -> Subject | None:
    """Return the workload of a finding. Only its own host knows a container that has no endpoint."""
    container = finding.container
    if finding.workload is None and container is not None and finding.host:
        return Subject.of_workload(finding.host.peer, container.workload or container.name)
    return finding.workload


def _is_about_link(finding: Finding) -> bool:
    return bool(finding.host and finding.other_host) and finding.host != finding.other_host


def with_workload(finding: Finding, workloads: Workloads) -> Finding:
    """Return a finding with the workload and the hosts of its containers."""
    known = {workloads[id_] for id_ in finding.container_ids if id_ in workloads}
    container, workload = finding.container, None
    if container is not None and (own := workloads.get(container.container_id)):
        workload = Subject.of_workload(own.peer, container.workload or own.name)
    elif not finding.host:
        workload = min(known, default=None)
    elif container is None and not _is_about_link(finding) and len({subject.name for subject in known}) == 1:
        workload = min(known)
    return replace(finding, workload=workload, container_peers=frozenset(subject.peer for subject in known))


@dataclass(frozen=True, slots=True, kw_only=True)
class Evaluation:
    """The result of plain `weave check`, with one finding for each subject and cause."""

    errors: Sequence[Finding]
    """Root causes come first."""
    warnings: Sequence[Finding]
    checked_hosts: frozenset[PeerName]
    working_sites: frozenset[str]
    """The host names for which each visit has got a page."""


def list_workloads(report: Report) -> Workloads:
    """Return the workloads of the containers that a router knows."""
    peers = {nickname: PeerName(peer) for peer, nickname in list_unique_nicknames(report).items()}
    # A backend of an unreachable host, or one that is restarting, has no endpoint.
    workloads = {
        row["ContainerID"]: Subject.of_workload(peers[row["NickName"]], row["Container"])
        for site in report.get("Sites", ())
        for row in site["Backends"]
        if row["NickName"] in peers
    }
    return workloads | {container: subjects[0] for container, subjects in list_running_workloads(report).items()}


def list_running_workloads(report: Report) -> dict[str, list[Subject]]:
    """Return the workload of each running container. Outside Compose, only the DNS records have a container's name."""
    dns_names: dict[str, set[str]] = {}
    for record in report["DNS"]["Entries"] if report["DNS"] else ():
        dns_names.setdefault(record["ContainerID"], set()).add(record["Hostname"].partition(".")[0])
    workloads = {}
    for row in report["Endpoints"]:
        container, compose = row["ContainerID"], compose_workload_of(row["Labels"])
        names = [compose] if compose else [*sorted(dns_names.get(container, ())), container[:SHORT_CHARACTERS]]
        workloads[container] = [Subject.of_workload(PeerName(row["Peer"]), name) for name in names]
    return workloads
