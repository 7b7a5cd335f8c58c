"""Which links cross a WAN, and which of them may become idle.

home1, home2 -- NAT --+-- vps --+-- NAT -- office
"""

import pytest

from tests.unit.controllers.links.wan_topology import CONNECTIONS, topology
from weave.controllers.links.wan import WanLinks, find_wan_links
from weave.model.names import PeerName


def names(text: str) -> frozenset[PeerName]:
    return frozenset(map(PeerName, text.split()))


@pytest.mark.parametrize(
    ("local", "neighbours", "on_demand"),
    [("vps", "home1 home2 office", ""), ("home1", "vps", "office"), ("office", "vps", "home1 home2")],
)
def test_only_links_between_sites_are_on_demand(local: str, neighbours: str, on_demand: str) -> None:
    assert find_wan_links(topology(local), (), names("")) == WanLinks(names(neighbours), names("vps"), names(on_demand))


def test_no_link_is_on_demand_without_a_relay() -> None:
    assert find_wan_links(topology("home1", CONNECTIONS[3:]), (), names("")) == WanLinks()


@pytest.mark.parametrize(("local", "on_demand"), [("home1", ""), ("office", "home2")])
def test_the_links_of_an_inter_cluster_relay_stay_active(local: str, on_demand: str) -> None:
    assert find_wan_links(topology(local), (), names("home1")).on_demand_peers == names(on_demand)


def test_a_neighbour_in_another_cluster_is_no_relay_of_this_cluster() -> None:
    own = topology("home1", CONNECTIONS[3:])
    assert find_wan_links(own, topology("home1"), names("")) == WanLinks(neighbours=names("vps"))


@pytest.mark.parametrize(
    ("dialler", "acceptor", "is_wan"),
    [
        ("10.1.0.1", "10.2.0.1", False),
        ("11.0.0.1", "11.0.0.2", False),
        ("11.0.0.1", "11.0.1.1", True),
        ("2a00:1::1", "2a00:1::2", False),
        ("2a00:1::1", "2a00:2::1", True),
        ("invalid", "10.2.0.1", False),
    ],
)
def test_without_nat_a_public_ip_of_another_subnet_means_a_wan(dialler: str, acceptor: str, is_wan: bool) -> None:
    peers = topology("a", (("a", "b", dialler),), {"a": dialler, "b": acceptor})
    assert bool(find_wan_links(peers, (), names("")).neighbours) == is_wan
