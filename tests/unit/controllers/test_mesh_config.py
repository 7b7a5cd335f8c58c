"""A router publishes no gossip entry that its peers would reject."""

from ipaddress import ip_interface

import pytest

from tests.unit.mesh.fixtures import Wiring, name, roots
from weave.controllers.containers.gossip.endpoints import MAX_ADDRESSES, encode_endpoint
from weave.controllers.mesh_config import gossip_decoders_by_channel
from weave.errors import LocalError
from weave.mesh.peers import MeshConfig
from weave.net.model import Endpoint

CONFIG = MeshConfig(decoders_by_channel=gossip_decoders_by_channel(name(1)))


def endpoint(addresses: int) -> tuple[bytes, bytes]:
    interfaces = tuple(ip_interface(f"10.32.0.{number + 1}/12") for number in range(addresses))
    return encode_endpoint(Endpoint("02:00:00:00:00:01", interfaces, "web", "ethwe", None))


@pytest.mark.parametrize(
    ("channel", "key", "value"),
    [
        ("endpoints", *endpoint(MAX_ADDRESSES + 1)),
        ("dns", b"n", b"\x90"),
        ("groups", b"\x02" * 6, b"\x80"),
        ("ipam", b"free4", b"\x90"),
    ],
    ids=lambda argument: argument if isinstance(argument, str) else "",
)
def test_entry_that_peers_would_reject_is_refused(channel: str, key: bytes, value: bytes) -> None:
    peer = Wiring().add(1, config=CONFIG)
    before = roots(peer)
    with pytest.raises(LocalError, match="other hosts would reject"):
        peer.core.publish(channel, key, value, 0.0)
    with pytest.raises(LocalError, match="other hosts would reject"):
        peer.core.build_write_ahead_rows(channel, key, value)
    assert roots(peer) == before


def test_entry_at_the_limit_is_published() -> None:
    peer = Wiring().add(1, config=CONFIG)
    peer.core.publish("endpoints", *endpoint(MAX_ADDRESSES), 0.0)
    assert len(peer.core.gossip_entries("endpoints")) == 1


def test_refused_description_of_this_peer_changes_nothing() -> None:
    peer = Wiring().add(1)
    with pytest.raises(LocalError, match="up to 32"):
        peer.core.advertise_underlay_addresses(tuple(f"192.0.2.{number}" for number in range(33)), 0.0)
    assert peer.core.underlay_addresses() == ("10.0.0.1",)
