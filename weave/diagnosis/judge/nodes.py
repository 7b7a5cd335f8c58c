"""`Node`: a finding in the fault graph, with the peers and containers by which other findings relate to it. No I/O."""

from dataclasses import dataclass

from weave.api.diagnosis.check import LABELS
from weave.api.diagnosis.findings import Finding, Subject
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.subjects import subject_of
from weave.model.names import PeerName


@dataclass(slots=True, eq=False)
class Node:
    """A finding, and where it is."""

    finding: Finding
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
    def subject(self) -> Subject:
        """Return what the finding is about."""
        return subject_of(self.finding)

    @property
    def peer(self) -> PeerName:
        """Return the host that has the problem; empty for the network."""
        return self.finding.host.peer

    @property
    def remote(self) -> PeerName:
        """Return the other end of a link or of a mesh connection; otherwise empty."""
        return self.finding.other_host.peer

    @property
    def path(self) -> set[PeerName]:
        """Return the hosts that lost probes have passed, or should have passed."""
        return {host.peer for host in self.finding.path_hosts}

    @property
    def ends(self) -> set[PeerName]:
        """Return the host of the finding, and any remote host."""
        return {self.peer, self.remote} - {PeerName("")}

    @property
    def rank(self) -> tuple[int, int]:
        """Return a key that orders the nodes: the most severe first, and otherwise as they were observed."""
        return [*LABELS].index(severity_of(self.finding)), self.position
