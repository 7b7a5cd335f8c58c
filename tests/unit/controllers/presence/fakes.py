"""A presence controller whose mesh and probes a test controls."""

from types import SimpleNamespace
from typing import Any

import trio

from weave.controllers.presence.controller import PresenceController
from weave.controllers.presence.core import Probes
from weave.controllers.presence.observations import MeshObservation
from weave.controllers.synced import InitialGossipSync
from weave.model.names import PeerName


class FakeProber:
    """Answers the probes of the hosts in `live_tunnels`, and of the LAN."""

    def __init__(self) -> None:
        self.live_tunnels: set[PeerName] = set()
        self.is_lan_up = True
        self.is_open = False
        self._answers = Probes()

    def send(self, probes: Probes) -> None:
        self.is_open = True
        self._answers = Probes(self.live_tunnels.intersection(probes.hosts), probes.includes_lan and self.is_lan_up)

    def read_answers(self) -> Probes:
        answers, self._answers = self._answers, Probes()
        return answers

    def close(self) -> None:
        self.is_open = False


class ScriptedPresence(PresenceController):
    """The real controller and core, without a mesh. Start `run` for the probes and timers."""

    def __init__(self, local_peer: PeerName) -> None:
        self.prober = FakeProber()
        self._known: set[PeerName] = set()
        linked: Any = SimpleNamespace(
            has_entries_before=lambda _peer, _incarnation: False,
            joined_cluster_peers=frozenset(),
            set_peers_exempt_from_expiry=lambda _peers: None,
            peers=list,
        )
        synced = InitialGossipSync(local_peer, expects_peers=False)
        super().__init__(local_peer, linked, linked, synced, self.prober, expects_peers=False)

    def reach(self, *peers: PeerName) -> None:
        """Let the mesh reach exactly these other hosts."""
        self._known |= {*peers} - {self.current.local_peer}
        self._core.observe({peer: MeshObservation(peer in peers) for peer in self._known}, trio.current_time())
        self._publish()

    def receive(self, kind: str, peer: PeerName) -> None:
        """Deliver the announcement of a stopping router."""
        self.component.message_handlers[kind](peer, b"")
