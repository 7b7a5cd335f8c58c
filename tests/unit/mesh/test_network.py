"""The cached views of the peers."""

from random import Random

from weave import wire
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.routing.network import MeshTopologyView, RouteCache
from weave.mesh.routing.topology import LINKS_KEY, PEER_KEY, LinkRecord, encode_links
from weave.model.names import PeerName

ME, *OTHERS = NAMES = [PeerName(f"02:00:00:00:00:0{number}") for number in range(5)]


def record(owner: PeerName, nickname: str | None) -> ChannelChange:
    return ChannelChange(owner, PEER_KEY, nickname and wire.pack({"nick": nickname, "uid": 1, "inc": 1, "port": 1}))


def links(peers: list[PeerName]) -> tuple[LinkRecord, ...]:
    return tuple(LinkRecord(peer, True, "", True) for peer in sorted(peers))


def test_a_change_of_one_peer_rebuilds_only_its_view() -> None:
    network = MeshTopologyView(ME, RouteCache())
    network.apply_topology_changes([record(name, "host") for name in NAMES])
    before = network.peers()
    network.apply_topology_changes([ChannelChange(OTHERS[0], LINKS_KEY, encode_links(links([ME])))])
    assert [new.name for old, new in zip(before, network.peers(), strict=True) if new is not old] == [OTHERS[0]]


def test_cached_views_equal_new_views_after_any_change() -> None:
    random, network = Random(1), MeshTopologyView(ME, RouteCache())
    for _ in range(300):
        owner, linked = random.choice(OTHERS), links(random.sample(NAMES, random.randrange(4)))
        match random.randrange(4):
            case 0:
                network.apply_topology_changes([record(owner, random.choice(["a", "b", None]))])
            case 1:
                network.apply_topology_changes([ChannelChange(owner, LINKS_KEY, encode_links(linked))])
            case 2:
                network.set_own_links(linked)
            case _:
                network.recompute_graph()
        assert network.peers() == [network._peer_view(name) for name in sorted(network.nicknames())]
