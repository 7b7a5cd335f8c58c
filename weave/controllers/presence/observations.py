"""What presence gossips, and what it reads from a mesh. No I/O.

A router publishes its boot in the feature `boot` of its peer record and of its hello. A stopping router sends
unicast messages without a payload.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from weave.api.presence import HostState
from weave.mesh.status import MeshStatus
from weave.model.names import PeerName
from weave.wire import Plain

BOOT_FEATURE = "boot"
RESTART_KIND = "services-restart"
STOP_KIND = "router-stop"
ANNOUNCEMENTS = {RESTART_KIND: HostState.RESTARTING, STOP_KIND: HostState.STOPPED}
"""The state that each kind of message announces."""


@dataclass(frozen=True, slots=True)
class Boot:
    """The boot of a host, as one router process reports it."""

    boot_id: bytes
    incarnation: int
    """The incarnation of the process. The entries of an earlier boot have a lower incarnation."""

    def encode(self) -> Plain:
        """Return the value of the feature `boot`."""
        return [self.boot_id, self.incarnation]


@dataclass(frozen=True, slots=True)
class MeshObservation:
    """What the mesh knows about one host."""

    is_connected: bool
    uid: int = 0
    """The id of the router process."""
    boot: Boot | None = None


def observe_mesh(mesh: MeshStatus, only: Collection[PeerName] | None = None) -> dict[PeerName, MeshObservation]:
    """Return the observations of the other hosts in a mesh, or of the hosts in `only`.

    A connected peer's hello takes precedence, because the peer becomes reachable before its new record arrives.
    """
    hellos = {view.peer: view.features for view in mesh.connections()}
    return {
        peer.name: MeshObservation(peer.reachable, peer.uid, _decode_boot(hellos.get(peer.name, peer.features)))
        for peer in mesh.peers()
        if not peer.is_self and (only is None or peer.name in only)
    }


def _decode_boot(features: Mapping[str, object]) -> Boot | None:
    match features.get(BOOT_FEATURE):
        case [bytes() as boot_id, int() as incarnation, *_]:
            return Boot(boot_id, incarnation)
    return None
