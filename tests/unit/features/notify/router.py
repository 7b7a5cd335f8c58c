"""The notification controller of a host without peers, behind a mesh and a receiver that only record."""

from random import Random
from typing import Any

from store import MemoryStore
from tests.unit.controllers.presence.snapshots import connected_presence
from weave.controllers.synced import InitialGossipSync
from weave.errors import EnvironmentFailure
from weave.features.notify.controller import NetworkView, NotifyController
from weave.features.notify.messages import Body
from weave.features.notify.url import ReceiverUrl
from weave.model.names import PeerName

PEER = PeerName("7a:9f:eb:b6:0c:6e")


class FakeNotifyLoader:
    """Stands in for the lazy loader, and for the mesh. A delivery to the path /down fails."""

    def __init__(self) -> None:
        self.core = self
        self.loaded: NotifyController | None = None
        self.delivered: list[tuple[str, Body | None]] = []

    async def start(self) -> NotifyController:
        mesh: Any = self
        unused: Any = None
        network = NetworkView(
            presence=lambda: connected_presence(PEER),
            nicknames=lambda: {PEER: "h1"},
            drained_peers=tuple,
            observe=unused,
        )
        synced = InitialGossipSync(PEER, expects_peers=False)
        self.loaded = self.loaded or NotifyController(
            mesh, MemoryStore(), synced, network, rng=Random(0), deliver=self._deliver
        )
        return self.loaded

    async def _deliver(self, url: ReceiverUrl, body: Body | None) -> None:
        if url.target == "/down":
            raise EnvironmentFailure("the receiver responded with HTTP 502")
        self.delivered.append((url.target, body))

    def peers(self) -> list[object]:
        return []

    def build_write_ahead_rows(self, *_entry: object) -> list[object]:
        return []

    def publish(self, *_entry: object) -> None:
        pass
