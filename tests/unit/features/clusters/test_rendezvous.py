"""The selection of the rendezvous relays."""

import pytest

from weave.features.clusters.rendezvous import on_demand_link_peers, rendezvous_relays, sole_relay_clusters
from weave.mesh.views import LinkView, PeerView
from weave.model.clusters import Cluster
from weave.model.names import PeerName


def topology(*connections: str, down: str = "") -> tuple[list[PeerView], dict[PeerName, Cluster]]:
    """Each connection is "dialler>acceptor". A host's first letter is its cluster; the cluster `x` has not joined."""
    pairs = [tuple(map(PeerName, each.split(">"))) for each in connections]
    names = sorted({name for pair in pairs for name in pair})
    peers = [
        PeerView(
            name,
            name,
            0,
            "",
            False,
            name != down,
            0,
            0,
            0,
            (),
            (),
            {},
            tuple(LinkView(pair[pair[0] == name], "", "", pair[0] == name, True) for pair in pairs if name in pair),
        )
        for name in names
    ]
    return peers, {name: Cluster(name[0], ()) for name in names if name[0] != "x"}


def relays(*connections: str, down: str = "") -> set[str]:
    return set(rendezvous_relays(*topology(*connections, down=down)))


def test_the_two_hosts_that_accept_most_connections_are_selected_and_names_break_ties() -> None:
    assert relays("a1>h1", "b1>h1", "a1>c1", "a1>b2") == {"h1", "b2"}


def test_connections_within_a_cluster_do_not_show_that_a_host_is_reachable_from_other_sites() -> None:
    assert relays("a1>h1", "a2>a1", "a3>a1") == {"h1"}


def test_unreachable_hosts_and_clusters_that_have_not_joined_are_ignored() -> None:
    assert relays("a1>h1", "a1>x1", "x1>a1", "a1>b1", down="h1") == {"b1"}


def test_the_links_of_a_relay_are_never_on_demand() -> None:
    me, relay, other = map(PeerName, "abc")
    assert on_demand_link_peers(me, frozenset({relay, other}), frozenset({relay})) == {other}
    assert not on_demand_link_peers(relay, frozenset({me, other}), frozenset({relay}))


@pytest.mark.parametrize(
    ("connections", "expected"),
    [
        ("a1>h1 a2>a1", ""),
        ("a1>h1 b1>h1", "h"),
        ("a1>h1 b1>h2 h1>h2", "h"),
        ("a1>h1 b1>h1 a2>b1", ""),
        ("a1>h1 b1>h1 a1>r1 b1>r1", ""),
        ("a1>h1 b1>h1 c1>b1", "bh"),
        ("a1>h1 b1>h1 a1>x1 b1>x1", "h"),
        ("a1>h1 b1>h1 a1>d1 b1>d1", "h"),
    ],
)
def test_a_cluster_is_a_sole_relay_if_its_removal_disconnects_others(connections: str, expected: str) -> None:
    clusters = sole_relay_clusters(*topology(*connections.split(), down="d1"))
    assert {cluster.name for cluster in clusters} == set(expected)
