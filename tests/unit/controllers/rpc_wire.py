"""Connect the RPC endpoints of routers in memory."""

from weave.controllers.rpc import RpcChannel
from weave.model.names import PeerName

H1, H2 = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")


class Wire:
    """Carries messages between two routers at once."""

    def __init__(self) -> None:
        self.ends: dict[PeerName, RpcChannel] = {}

    def from_(self, sender: PeerName) -> Sender:
        return Sender(self, sender)


class Sender:
    """One router's view of the mesh."""

    def __init__(self, wire: Wire, sender: PeerName) -> None:
        self._wire, self._sender = wire, sender

    def send(self, peer: PeerName, kind: str, payload: bytes) -> None:
        assert kind == "test"
        self._wire.ends[peer].receive_message(self._sender, payload)
