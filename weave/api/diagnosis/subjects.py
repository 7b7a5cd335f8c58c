"""Identify what findings are about, and `Evaluation`: the findings of all hosts before they are merged. No I/O.

Collectors name a host by its unique nickname. `Directory` is the only place that turns such a name into a peer.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from weave.api.diagnosis.findings import NETWORK, ContainerRef, Finding, Scope, Subject
from weave.api.monitoring.workloads import compose_workload_of
from weave.api.nicknames import list_unique_nicknames
from weave.api.report import Report
from weave.api.text.ids import SHORT_CHARACTERS
from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class Directory:
    """The identities of the hosts and containers of one check."""

    peers: Mapping[str, PeerName] = field(default_factory=dict)
    """By unique nickname."""
    workloads: Mapping[str, Subject] = field(default_factory=dict)
    """By container ID."""

    def assign_subjects(self, findings: Iterable[Finding]) -> list[Finding]:
        """Return the findings, each with a subject."""
        return [
            replace(finding, subject=self.subject_of(finding)) if finding.subject == NETWORK else finding
            for finding in findings
        ]

    def subject_of(self, finding: Finding) -> Subject:
        """Return the workload that a finding is about, or else its link or its host."""
        peer = self.peers.get(finding.host)
        if finding.container is not None and (workload := self._workload_of(finding.container, peer)) is not None:
            return workload
        other = self.peers.get(finding.other_host)
        if peer is not None and other is not None and other != peer:  # either end may report the fault of a link
            return Subject(Scope.LINK, min(peer, other), max(peer, other))
        affected = {self.workloads[id_] for id_ in finding.affected_ids if id_ in self.workloads}
        if affected and (peer is None or len({workload.name for workload in affected}) == 1):
            return min(affected)
        return NETWORK if peer is None else Subject(Scope.HOST, peer)

    def _workload_of(self, container: ContainerRef, peer: PeerName | None) -> Subject | None:
        known = self.workloads.get(container.container_id)
        if known is not None:
            return Subject.of_workload(known.peer, container.workload or known.name)
        return None if peer is None else Subject.of_workload(peer, container.workload or container.name)


@dataclass(frozen=True, slots=True, kw_only=True)
class Evaluation:
    """The result of plain `weave check`, with one finding for each subject and cause."""

    errors: Sequence[Finding]
    """Root causes come first."""
    warnings: Sequence[Finding]
    checked_hosts: frozenset[PeerName]
    working_sites: frozenset[str]
    """The host names for which each visit has got a page."""
    directory: Directory


def build_directory(report: Report) -> Directory:
    """Return the directory of a router."""
    peers = {nickname: PeerName(peer) for peer, nickname in list_unique_nicknames(report).items()}
    # A backend of an unreachable host, or one that is restarting, has no endpoint.
    workloads = {
        row["ContainerID"]: Subject.of_workload(peers[row["NickName"]], row["Container"])
        for site in report.get("Sites", ())
        for row in site["Backends"]
        if row["NickName"] in peers
    }
    workloads |= {container: subjects[0] for container, subjects in list_running_workloads(report).items()}
    return Directory(peers, workloads)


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
