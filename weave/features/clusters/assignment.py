"""The cluster name that `weave cluster name` assigns to all hosts of a network. No I/O.

Each router stores the newest assignment that it has seen, and publishes it in its peer record. So an offline host
receives the assignment from any peer. A router's own `--cluster-name` overrides the assignment.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace

from weave.config.clusters import parse_cluster
from weave.config.settings import Settings, parse_network_range
from weave.errors import LocalError
from weave.features.clusters.gossip import MAX_VERSION
from weave.mesh.views import PeerView
from weave.schema import Key, Record, integer, text
from weave.wire import WireError

FEATURE = "cluster_assignment"
"""The key of the encoded assignment in the peer record."""
MAX_TEXT_CHARACTERS = 100
"""Enough for a name, or for an IPv4 and an IPv6 range."""


@dataclass(frozen=True, slots=True, order=True)
class ClusterNameAssignment:
    """Values for `--cluster-name` and `--network-range`. Of two assignments, the greater wins."""

    version: int = 0
    name: str = ""
    """Empty if no name was assigned, or if the name was removed."""
    network_range: str = ""


ASSIGNMENT = Record(
    ClusterNameAssignment,
    name=Key("n", text(MAX_TEXT_CHARACTERS)),
    network_range=Key("r", text(MAX_TEXT_CHARACTERS)),
    version=Key("v", integer(1, MAX_VERSION)),
)
"""The format in the peer record and in the state file."""


def apply_assignment(settings: Settings, assignment: ClusterNameAssignment) -> Settings:
    """Return the settings with the assigned options; raise `LocalError` if the router would refuse these options."""
    if settings.is_explicit_cluster_name:
        return settings
    network_range = parse_network_range(assignment.network_range) if assignment.name else ()
    cluster = parse_cluster(assignment.name or None, settings.ipalloc_range, network_range)
    for address in settings.dns_addresses:
        if any(address in network for network in network_range):
            raise LocalError(
                f"--network-range {assignment.network_range} contains the --dns-address {address}",
                router_option="--network-range",
            )
    return replace(settings, cluster=cluster, network_range=network_range)


def read_peer_assignment(peer: PeerView) -> ClusterNameAssignment:
    """Return the assignment in a peer's record. A malformed assignment counts as none."""
    data = peer.features.get(FEATURE)
    try:
        return ASSIGNMENT.unpack(data) if isinstance(data, bytes) else ClusterNameAssignment()
    except WireError:
        return ClusterNameAssignment()


def newest_assignment(stored: ClusterNameAssignment, peers: Iterable[PeerView]) -> ClusterNameAssignment:
    """Return the winner among the stored assignment and the assignments of the peers."""
    return max([stored, *(read_peer_assignment(peer) for peer in peers if FEATURE in peer.features)])
