"""`Node`: a finding in the fault graph, with the peers and containers by which other findings relate to it. No I/O."""

from collections.abc import Iterable
from dataclasses import dataclass

from weave.api.diagnosis.check import LABELS
from weave.api.diagnosis.findings import NETWORK, Finding, Subject
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.subjects import Directory
from weave.model.names import PeerName


@dataclass(slots=True, eq=False, kw_only=True)
class Node:
    """A finding, and where it is."""

    finding: Finding
    subject: Subject
    peer: PeerName
    """The host that has the problem; empty for the network."""
    remote: PeerName
    """The other end of a link or of a mesh connection; otherwise empty."""
    path: frozenset[PeerName]
    """The hosts that lost probes have passed, or should have passed."""
    container_peers: frozenset[PeerName]
    """The hosts of the finding's containers."""
    position: int = 0
    failing_ids: frozenset[str] = frozenset()
    """The containers that fail, according to the finding."""
    dependent_ids: frozenset[str] = frozenset()
    """The containers that may fail because of the finding."""
    server_peers: frozenset[PeerName] = frozenset()
    """The hosts of those servers of the failing container that no probe has reached."""
    client_id: str = ""
    """The client, if the finding is about a connection that a container has used."""
    suspect_ids: frozenset[str] = frozenset()
    """The ends of that connection which may have the fault."""
    is_certain: bool = False
    """The client needs that connection, and more than the flows show its failure."""

    @property
    def ends(self) -> set[PeerName]:
        """Return the host of the finding, and any remote host."""
        return {self.peer, self.remote} - {PeerName("")}

    @property
    def rank(self) -> tuple[int, int]:
        """Return a key that orders the nodes: the most severe first, and otherwise as they were observed."""
        return [*LABELS].index(severity_of(self.finding)), self.position


def build_nodes(findings: Iterable[Finding], directory: Directory) -> list[Node]:
    """Return a node for each finding."""
    return [
        Node(
            finding=finding,
            subject=directory.subject_of(finding) if finding.subject == NETWORK else finding.subject,
            peer=directory.peer_of(finding.host),
            remote=directory.peer_of(finding.other_host),
            path=frozenset(map(directory.peer_of, finding.path_hosts)),
            container_peers=directory.peers_of_containers(finding.container_ids),
        )
        for finding in findings
    ]
