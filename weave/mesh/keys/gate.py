"""The keys of a mesh: which pre-shared keys its handshakes use, and which connections may carry gossip.

`AdmissionPolicy` has the configured passwords. `weave.features.revocation` extends `AdmissionPolicy` to replace the
password at runtime. The `refusal_reason` of `MeshService` decides whether a peer with a valid key is admitted.
"""

from collections.abc import Mapping

from weave.mesh.handshake.exchange import HandshakeResult, Hello
from weave.mesh.messages import Message
from weave.mesh.transport.link import ConnectionTransport
from weave.wire import Plain


class AdmissionPolicy:
    """Offers a fixed list of pre-shared keys, and accepts every message."""

    def __init__(self, psks: tuple[bytes, ...]) -> None:
        self._psks = psks

    def psks(self) -> tuple[bytes, ...]:
        """Return the pre-shared keys that this peer accepts in an inbound handshake."""
        return self._psks

    def hello_features(self) -> Mapping[str, Plain]:
        """Return additional fields for the hello message that this peer sends in handshakes."""
        return {}

    def select_psk(self, _responder: Hello, /) -> bytes:
        """Return the pre-shared key to use in an outbound handshake, given the remote peer's hello."""
        return self._psks[0]

    def previous_psks(self) -> tuple[bytes, ...]:
        """Return the keys with which to dial a peer again after the peer has refused the selected key."""
        return ()

    def register_connection(self, _link: ConnectionTransport, _established: HandshakeResult, /) -> None:
        """Register a connection before its first message; raise `HandshakeRefused` to refuse the connection."""

    def unregister_connection(self, _link: ConnectionTransport, /) -> None:
        """Unregister a connection that has ended."""

    def accepts_message(self, _link: ConnectionTransport, _message: Message, /) -> bool:
        """Return whether the mesh should process a received message; False drops the message."""
        return True
