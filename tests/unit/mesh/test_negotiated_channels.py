"""A negotiated channel is gossiped only to the neighbours that have named it in their hello."""

from dataclasses import replace

import pytest

from tests.unit.mesh.fixtures import Peer, Wiring, name
from weave.mesh.peers import MeshConfig, RemotePeer

CONFIG = MeshConfig(negotiated_channels=frozenset({"extra"}), discovery=False)


def test_an_older_neighbour_gets_neither_entries_nor_an_exchange(monkeypatch: pytest.MonkeyPatch) -> None:
    def hello(peer: Peer) -> RemotePeer:
        remote = RemotePeer(peer.me.name, peer.me.identity, peer.me.nickname, peer.me.uid, peer.me.control_port)
        return replace(remote, features=peer.core.hello_features(None))

    wiring = Wiring()
    writer, new, old = wiring.add(1, config=CONFIG), wiring.add(2, config=CONFIG), wiring.add(3)
    monkeypatch.setattr(Peer, "remote", property(hello))
    wiring.connect(writer, new)
    wiring.connect(writer, old)
    wiring.run(2)
    wiring.publish(writer, "extra", b"key", b"value")
    wiring.run(40)
    assert new.delivered("extra") == {(name(1), b"key"): b"value"}
    assert not old.core.message_rejection_counts
    assert not writer.core.is_anti_entropy_pending()
