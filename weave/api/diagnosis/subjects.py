"""Identify what findings are about, and `Evaluation`: the findings of all hosts before they are merged. No I/O.

Collectors name a host by its unique nickname. `Directory` is the only place that turns such a name into a peer.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding, Scope, Subject
from weave.api.monitoring.workloads import compose_workload_of
from weave.api.nicknames import list_unique_nicknames
from weave.api.report import Report
from weave.api.text.ids import SHORT_CHARACTERS
from weave.model.names import PeerName

UNREACHABLE_HOSTS = (codes.MESH_ISOLATED, codes.PEER_UNREACHABLE, codes.RANGE_OWNER_UNREACHABLE)
PEER_STATES = (codes.PEER_DOWN, codes.PEER_STOPPED, codes.PEER_RESTARTING)
"""What presence knows about an unreachable host."""


@dataclass(frozen=True, slots=True)
class Directory:
    """The identities of the hosts and containers of one check."""

    peers: Mapping[str, PeerName] = field(default_factory=dict)
    """By unique nickname."""
    workloads: Mapping[str, Subject] = field(default_factory=dict)
    """By container ID."""

    def peer_of(self, nickname: str) -> PeerName:
        """Return the identity of a host. In the check of one target, which has no directory, that is the nickname."""
        return self.peers.get(nickname, PeerName(nickname))

    def peers_of_containers(self, container_ids: Iterable[str]) -> frozenset[PeerName]:
        """Return the hosts of those containers that are known."""
        return frozenset(self.workloads[id_].peer for id_ in container_ids if id_ in self.workloads)

    def subject_of(self, finding: Finding) -> Subject:
        """Return the workload that a finding is about, or else its link or its host."""
        peer, other = (self._known_peer_of(nickname) for nickname in (finding.host, finding.other_host))
        if other and finding.has_code(*UNREACHABLE_HOSTS, *PEER_STATES, codes.PEER_REPLACED):
            return Subject(Scope.REACHABILITY, other)
        if finding.has_code(codes.ROUTER_UNRESPONSIVE):
            return Subject(Scope.REACHABILITY, peer)
        if finding.container is not None and (workload := self._workload_of(finding.container, peer)) is not None:
            return workload
        if peer and other and other != peer:  # either end may report the fault of a link
            return Subject(Scope.LINK, min(peer, other), max(peer, other))
        affected = {self.workloads[id_] for id_ in finding.affected_ids if id_ in self.workloads}
        if affected and (not peer or len({workload.name for workload in affected}) == 1):
            return min(affected)
        return Subject(Scope.HOST, peer)

    def _known_peer_of(self, nickname: str) -> PeerName:
        """Return no peer for an unknown host, so that its finding opens an incident of the network."""
        return self.peers.get(nickname, PeerName("")) if self.peers else PeerName(nickname)

    def _workload_of(self, container: ContainerRef, peer: PeerName) -> Subject | None:
        known = self.workloads.get(container.container_id)
        if known is not None:
            return Subject.of_workload(known.peer, container.workload or known.name)
        return Subject.of_workload(peer, container.workload or container.name) if peer else None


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
