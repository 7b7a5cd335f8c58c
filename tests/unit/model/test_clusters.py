"""The identity of a cluster, and the search for a free range."""

from ipaddress import ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.features.clusters.gossip import decode_cluster
from weave.model.clusters import Cluster, find_free_range
from weave.wire import WireError


@pytest.mark.parametrize("text", ["hub", "eu-west 10.32.0.0/13", "a 10.32.0.0/13 fd00:1::/64", "a fd00:1::/64"])
def test_a_cluster_survives_the_wire(text: str) -> None:
    assert str(decode_cluster(text)) == text


@pytest.mark.parametrize(
    "text",
    [
        "",
        "East",
        "a.b",
        "-a",
        "a" * 33,
        "a ",
        "a 10.32.0.1/13",
        "a fd00:1:0::/64",
        "a 10.32.0.0/13 10.40.0.0/13",
        "a fd00:1::/64 10.32.0.0/13",
        7,
    ],
)
def test_an_invalid_cluster_is_refused(text: object) -> None:
    with pytest.raises(WireError):
        decode_cluster(text)


def test_a_family_outside_the_network_range_is_not_joined() -> None:
    cluster = decode_cluster("a 10.32.0.0/13 fd00:1::/64")
    assert cluster.restrict_to_families([ip_network("10.32.0.0/11")]) == Cluster("a", (ip_network("10.32.0.0/13"),))


@pytest.mark.parametrize(
    ("wanted", "network", "taken", "free"),
    [
        ("10.32.0.0/12", "10.32.0.0/11", ["10.32.0.0/12"], "10.48.0.0/12"),
        ("10.32.0.0/12", "10.32.0.0/11", ["10.32.0.0/12", "10.48.0.0/16"], "10.56.0.0/13"),
        ("10.0.0.0/8", "10.32.0.0/11", [], "10.32.0.0/12"),
        ("10.32.0.0/16", "10.32.0.0/11", ["10.33.0.0/16", "10.32.0.0/24"], "10.34.0.0/16"),
        ("10.32.0.0/12", "10.32.0.0/11", ["10.32.0.0/12", "10.48.0.0/12"], None),
        ("fd00::/64", "fd00::/48", ["10.32.0.0/12", "fd00::/64"], "fd00:0:0:1::/64"),
    ],
)
def test_the_free_range_is_the_largest_and_lowest(wanted: str, network: str, taken: list[str], free: str) -> None:
    found = find_free_range(ip_network(wanted), ip_network(network), list(map(ip_network, taken)))
    assert found == (free and ip_network(free))


@given(st.lists(st.tuples(st.integers(0, 255), st.integers(17, 26)), min_size=1, max_size=6))
def test_the_free_range_overlaps_nothing(blocks: list[tuple[int, int]]) -> None:
    network = ip_network("10.32.0.0/16")
    taken = [ip_network(f"10.32.{octet}.0/{prefix}", strict=False) for octet, prefix in blocks]
    found = find_free_range(taken[0], network, taken)
    assert found is None or (found[0] in network and not any(map(found.overlaps, taken)))
