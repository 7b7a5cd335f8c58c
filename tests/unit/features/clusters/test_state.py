"""Which clusters are joined, and which connections are refused."""

from ipaddress import ip_network

import pytest

from weave.clusters import Cluster
from weave.controllers.lww import Versioned
from weave.features.clusters.gossip import decode_cluster
from weave.features.clusters.state import ClusterState
from weave.mesh.handshake.reasons import MAX_DETAIL_CHARACTERS, Reason
from weave.names import PeerName

WEST, EAST, NORTH = map(decode_cluster, ("west 10.32.0.0/13", "east 10.40.0.0/13", "north 10.40.0.0/14"))
H1, H2, H3 = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))


def west(*joined: Cluster, left: tuple[Cluster, ...] = ()) -> ClusterState:
    state = ClusterState(WEST, [ip_network("10.32.0.0/11")])
    for cluster in (*joined, *left):
        state.registry.set(H1, cluster, Versioned(2, cluster in joined))
    state.update({H1: WEST, H2: EAST})
    return state


@pytest.mark.parametrize(
    ("remote", "detail"),
    [
        ("south 10.32.0.0/12", "10.32.0.0/12 overlaps cluster west; use --ipalloc-range 10.48.0.0/12"),
        ("south 10.41.0.0/16", "10.41.0.0/16 overlaps cluster east; use --ipalloc-range 10.48.0.0/16"),
        ("south 10.96.0.0/13", "10.96.0.0/13 is outside 10.32.0.0/11; use --ipalloc-range 10.48.0.0/13"),
        ("east 10.48.0.0/13", "another cluster is called east; choose another name"),
        ("west 10.48.0.0/13", "another cluster is called west; choose another name"),
    ],
)
def test_a_conflicting_cluster_is_refused_with_a_fix(remote: str, detail: str) -> None:
    state, cluster = west(EAST), decode_cluster(remote)
    assert state.check_initiator(cluster) == state.check_invited(cluster) == (Reason.CLUSTER_CONFLICT, detail)


def test_the_suggested_range_fits_into_a_refusal() -> None:
    longest = decode_cluster(f"{'a' * 32} fd00:1111:2222:3333:4444:5555:6666:7700/120")
    state = ClusterState(longest, [longest.ranges[0].supernet(8)])
    refusal = state.check_invited(Cluster("b", longest.ranges))
    assert refusal is not None
    assert len(refusal[1]) <= MAX_DETAIL_CHARACTERS


def test_the_suggestion_for_a_dual_stack_cluster_keeps_its_other_range() -> None:
    state = ClusterState(decode_cluster(f"{WEST} fd00::/64"), [ip_network("10.32.0.0/11"), ip_network("fd00::/16")])
    assert state.check_invited(decode_cluster(f"{EAST} fd00::/64")) == (
        Reason.CLUSTER_CONFLICT,
        ("the IPv6 range overlaps cluster west; use --ipalloc-range 10.40.0.0/13,fd00:0:0:1::/64"),
    )


def test_the_refusal_of_a_second_join_names_the_host_for_the_fix_and_is_not_truncated() -> None:
    longest = Cluster("a" * 32, EAST.ranges)
    refusal = west(longest).check_invited(longest)
    assert refusal is not None
    assert refusal[1][:MAX_DETAIL_CHARACTERS].endswith("on the inviting host")


def test_only_hosts_of_other_clusters_that_have_left_are_departed() -> None:
    assert [state.departed_peers() for state in (west(EAST), west(left=(EAST, WEST)))] == [set(), {H2}]


def test_only_named_peers_of_other_clusters_are_kept_out_of_the_own_mesh() -> None:
    state = west(EAST)
    assert state.check_member(None) is state.check_member(WEST) is None
    assert state.check_member(EAST) == (Reason.OTHER_CLUSTER, "west 10.32.0.0/13, and east 10.40.0.0/13")


def test_an_invitation_admits_no_second_cluster_with_the_same_name_and_range() -> None:
    state = west(EAST)
    assert state.check_initiator(EAST) is state.check_initiator(WEST) is None
    assert state.check_invited(EAST)
    assert state.check_invited(WEST)


def test_a_cluster_that_has_left_needs_an_invitation_and_frees_its_range() -> None:
    state = west(left=(EAST,))
    assert state.joined_peers() == {}
    assert state.check_initiator(EAST) == state.check_responder(EAST) == (Reason.CLUSTER_LEFT, "east")
    assert state.check_invited(EAST) is state.check_initiator(NORTH) is None


def test_a_cluster_that_has_left_keeps_its_own_connections_and_no_other_cluster() -> None:
    state = west(EAST, left=(WEST,))
    assert state.joined == ()
    assert state.check_initiator(WEST) is state.check_responder(WEST) is None
    assert [(row["Name"], row["State"]) for row in state.reports({H1, H2})] == [("west", "left")]


def test_of_two_clusters_that_registered_in_a_partition_the_one_in_use_stays() -> None:
    state = west(NORTH)
    state.update({H3: NORTH})
    state.registry.set(H2, EAST, Versioned(1, True))
    state.update({H2: EAST, H3: NORTH})
    assert (state.joined_peers(), [*state.conflicts]) == ({H3: NORTH}, [EAST])


def test_a_cluster_without_hosts_yields_its_range() -> None:
    state = west(EAST, NORTH)
    state.update({H3: NORTH})
    assert state.joined == (NORTH,)


def test_an_unreachable_cluster_stays_joined() -> None:
    state = west(EAST)
    assert state.joined == (EAST,)
    assert [(row["State"], row["Hosts"], row["ReachableHosts"]) for row in state.reports({H1})] == [
        ("local", 1, 1),
        ("unreachable", 1, 0),
    ]
