"""Build two allocators that share a range."""

from ipaddress import ip_network
from random import Random

from tests.unit.ipam.cluster import peer
from weave.ipam.bootstrap.modes import SeedMode
from weave.ipam.core import IpamCore

RANGE = ip_network("10.32.0.0/24")


def two() -> IpamCore:
    core = IpamCore(
        me=peer(1),
        range_=RANGE,
        default_subnet=ip_network("10.32.0.0/25"),
        init=SeedMode((peer(1), peer(2))),
        rng=Random(1),
        stored={},
    )
    core.start(0.0)
    core.peers_changed(frozenset({peer(1), peer(2)}), {peer(1): "h1", peer(2): "h2"}, 0.0)
    return core
