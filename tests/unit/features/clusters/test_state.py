"""Which clusters are joined, and which connections are refused."""

from ipaddress import ip_network

import pytest

from weave.api.clusters import render_clusters
from weave.controllers.lww import VersionedValue
from weave.features.clusters.gossip import ClusterRegistration, decode_cluster, decode_registration, derive_cluster_id
from weave.features.clusters.state import ClusterState
from weave.mesh.handshake.reasons import MAX_DETAIL_CHARACTERS, RefusalReason
from weave.model.clusters import Cluster
from weave.model.names import PeerName
from weave.wire import pack

WEST, EAST, NORTH = map(decode_cluster, ("west 10.32.0.0/13", "east 10.40.0.0/13", "north 10.40.0.0/14"))
H1, H2, H3 = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))


def west(*joined: Cluster, left: tuple[Cluster, ...] = ()) -> ClusterState:
    state = ClusterState(WEST, [ip_network("10.32.0.0/11")])
    for cluster in (*joined, *left):
        state.registry.set(H1, cluster, VersionedValue(2, ClusterRegistration(cluster in joined)))
    state.update({H1: WEST, H2: EAST})
    return state


@pytest.mark.parametrize(
    ("remote", "detail"),
    [
        ("south 10.32.0.0/12", "10.32.0.0/12 overlaps cluster west; use --ipalloc-range 10.48.0.0/12"),
        ("south 10.41.0.0/16", "10.41.0.0/16 overlaps cluster east; use --ipalloc-range 10.48.0.0/16"),
        ("south 10.96.0.0/13", "10.96.0.0/13 is outside 10.32.0.0/11; use --ipalloc-range 10.48.0.0/13"),
        ("west 10.48.0.0/13", "another cluster is called west; choose another name"),
    ],
)
def test_a_conflicting_cluster_is_refused_with_a_fix(remote: str, detail: str) -> None:
    state, cluster = west(EAST), decode_cluster(remote)
    assert (
        state.check_inbound_connection(cluster)
        == state.check_invited_cluster(cluster)
        == (RefusalReason.CLUSTER_CONFLICT, detail)
    )


def test_the_suggested_range_fits_into_a_refusal() -> None:
    longest = decode_cluster(f"{'a' * 32} fd00:1111:2222:3333:4444:5555:6666:7700/120")
    state = ClusterState(longest, [longest.ranges[0].supernet(8)])
    refusal = state.check_invited_cluster(Cluster("b", longest.ranges))
    assert refusal is not None
    assert len(refusal[1]) <= MAX_DETAIL_CHARACTERS


def test_the_suggestion_for_a_dual_stack_cluster_keeps_its_other_range() -> None:
    state = ClusterState(decode_cluster(f"{WEST} fd00::/64"), [ip_network("10.32.0.0/11"), ip_network("fd00::/16")])
    assert state.check_invited_cluster(decode_cluster(f"{EAST} fd00::/64")) == (
        RefusalReason.CLUSTER_CONFLICT,
        ("the IPv6 range overlaps cluster west; use --ipalloc-range 10.40.0.0/13,fd00:0:0:1::/64"),
    )


def test_the_refusal_of_a_second_join_names_the_host_for_the_fix_and_is_not_truncated() -> None:
    longest = Cluster("a" * 32, EAST.ranges)
    refusal = west(longest).check_invited_cluster(longest)
    assert refusal is not None
    assert refusal[1][:MAX_DETAIL_CHARACTERS].endswith("on the inviting host")


def test_only_hosts_of_other_clusters_that_have_left_are_departed() -> None:
    assert [state.peers_of_departed_clusters() for state in (west(EAST), west(left=(EAST, WEST)))] == [set(), {H2}]


def test_only_named_peers_of_other_clusters_are_kept_out_of_the_own_mesh() -> None:
    state = west(EAST)
    assert state.check_local_mesh_peer(None) is state.check_local_mesh_peer(WEST) is None
    assert state.check_local_mesh_peer(EAST) == (
        RefusalReason.OTHER_CLUSTER,
        "west 10.32.0.0/13, and east 10.40.0.0/13",
    )


def test_an_invitation_admits_no_second_cluster_with_the_same_name_and_range() -> None:
    state = west(EAST)
    assert state.check_inbound_connection(EAST) is state.check_inbound_connection(WEST) is None
    assert state.check_invited_cluster(EAST)
    assert state.check_invited_cluster(WEST)


def test_a_cluster_that_has_left_needs_an_invitation_and_frees_its_range() -> None:
    state = west(left=(EAST,))
    assert state.joined_peers() == {}
    assert (
        state.check_inbound_connection(EAST)
        == state.check_outbound_connection(EAST)
        == (RefusalReason.CLUSTER_LEFT, "east")
    )
    assert state.check_invited_cluster(EAST) is state.check_inbound_connection(NORTH) is None


def test_a_cluster_that_has_left_keeps_its_own_connections_and_no_other_cluster() -> None:
    state = west(EAST, left=(WEST,))
    assert state.joined_clusters == ()
    assert state.check_inbound_connection(WEST) is state.check_outbound_connection(WEST) is None
    assert [(row["Name"], row["State"]) for row in state.reports({H1, H2})] == [("west", "left")]


def test_of_two_clusters_that_registered_in_a_partition_the_one_in_use_stays() -> None:
    state = west(NORTH)
    state.update({H3: NORTH})
    state.registry.set(H2, EAST, VersionedValue(1, ClusterRegistration(True)))
    state.update({H2: EAST, H3: NORTH})
    assert (state.joined_peers(), [*state.conflicting_clusters]) == ({H3: NORTH}, [EAST])


def test_a_cluster_without_hosts_yields_its_range() -> None:
    state = west(EAST, NORTH)
    state.update({H3: NORTH})
    assert state.joined_clusters == (NORTH,)


def test_an_unreachable_cluster_stays_joined() -> None:
    state = west(EAST)
    assert state.joined_clusters == (EAST,)
    assert [(row["State"], row["Hosts"], row["ReachableHosts"]) for row in state.reports({H1})] == [
        ("local", 1, 1),
        ("unreachable", 1, 0),
    ]


EAST_ID = derive_cluster_id(EAST)
ORIENT, DUAL_EAST = map(decode_cluster, ("orient 10.40.0.0/13", "east 10.40.0.0/13 fd00:40::/64"))


def changed(state: ClusterState, cluster: Cluster, peers: dict[PeerName, Cluster]) -> ClusterState:
    state.registry.set(
        H3, cluster, VersionedValue(2, ClusterRegistration(is_current_member=True, id=EAST_ID, generation=1))
    )
    state.update(peers)
    return state


@pytest.mark.parametrize("new", [ORIENT, DUAL_EAST])
def test_a_changed_cluster_is_admitted_by_its_id_before_the_registry_has_the_change(new: Cluster) -> None:
    state = west(EAST)
    assert state.check_inbound_connection(new, EAST_ID) is None
    assert state.check_inbound_connection(new, derive_cluster_id(new)) is not None
    state.update({H2: new})
    assert state.joined_peers() == {H2: EAST}


def test_an_id_does_not_admit_another_range() -> None:
    assert west(EAST).check_inbound_connection(NORTH, EAST_ID) is not None


def test_hosts_with_the_old_and_the_new_name_are_one_cluster() -> None:
    state = changed(west(EAST), ORIENT, {H2: EAST, H3: ORIENT})
    assert (state.joined_peers(), state.conflicting_clusters) == ({H2: ORIENT, H3: ORIENT}, {})
    assert [(row["Name"], row["ID"], row["Hosts"]) for row in state.reports(())[1:]] == [("orient", EAST_ID, 2)]
    assert (
        state.check_inbound_connection(EAST, EAST_ID)
        is state.check_invited_cluster(decode_cluster("east 10.48.0.0/13"))
        is None
    )


def test_a_host_without_ipv6_keeps_the_ipv4_range_of_a_cluster_that_has_added_ipv6() -> None:
    state = changed(west(EAST), DUAL_EAST, {H2: DUAL_EAST})
    assert (state.joined_peers(), state.check_inbound_connection(DUAL_EAST, EAST_ID)) == ({H2: EAST}, None)


def test_a_cluster_that_has_left_does_not_return_under_a_new_name() -> None:
    state = west(left=(EAST,))
    assert state.check_inbound_connection(ORIENT, EAST_ID) == (RefusalReason.CLUSTER_LEFT, "orient")
    assert changed(state, ORIENT, {H2: ORIENT}).joined_clusters == ()
    assert state.build_join_registration(EAST).id not in ("", EAST_ID)


@pytest.mark.parametrize(("new", "former"), [(ORIENT, EAST), (DUAL_EAST, EAST), (DUAL_EAST, None)])
def test_a_router_with_changed_options_keeps_the_id_of_an_earlier_release(new: Cluster, former: Cluster | None) -> None:
    state = ClusterState(new, [ip_network("10.32.0.0/11"), ip_network("fd00::/16")])
    state.set_last_run_local_cluster(former)
    state.registry.set(H1, EAST, decode_registration(EAST, pack({"j": True, "v": 1})))
    state.update({H2: EAST})
    assert state.local_registration_to_publish() == ClusterRegistration(
        is_current_member=True, id=EAST_ID, generation=1
    )
    assert (state.check_local_mesh_peer(EAST, EAST_ID), state.registered_clusters(), state.clusters_by_peer) == (
        None,
        [],
        {H2: new},
    )
    assert changed(state, new, {}).local_registration_to_publish() is None


def test_a_joined_cluster_may_redeem_another_token_with_its_id() -> None:
    assert west(EAST).check_invited_cluster(EAST, EAST_ID) is None


def test_a_cluster_without_a_data_path_is_not_listed_as_connected_alone() -> None:
    assert "connected (no data path to 1 of 1)" in render_clusters(west(EAST).reports({H1, H2}, {H2}))


def test_a_new_site_is_offered_a_small_range_outside_the_default_range_while_there_is_one() -> None:
    state = ClusterState(Cluster("hub"), [ip_network("10.32.0.0/11"), ip_network("fd00:32::/48")])
    assert state.free_ipalloc_range() == "10.48.0.0/16,fd00:32::/64"
    south = decode_cluster("south 10.48.0.0/12")
    assert (west(south).free_ipalloc_range(), west(south, EAST).free_ipalloc_range()) == ("10.40.0.0/16", "")


@pytest.mark.parametrize("ranges", ["10.48.0.0/13", "10.40.0.0/16"])
def test_a_reinstalled_site_is_advised_to_remove_its_former_cluster(ranges: str) -> None:
    name = "a" * 32
    state, site = west(Cluster(name, EAST.ranges)), decode_cluster(f"{name} {ranges}")
    assert state.check_invited_cluster(site)[1][:MAX_DETAIL_CHARACTERS].endswith(
        f"`weave cluster leave {name}` on the relay"
    )
    assert state.check_inbound_connection(site) is not None


@pytest.mark.parametrize(
    ("changed", "network_range", "reason"),
    [
        ("occident 10.32.0.0/13", "10.32.0.0/11", None),
        ("west 10.32.0.0/13", "10.32.0.0/12", None),
        ("west 10.32.0.0/13 fd00::/64", "10.0.0.0/10 fd00::/48", None),
        ("north 10.32.0.0/13", "10.32.0.0/11", None),
        ("east 10.32.0.0/13", "10.32.0.0/11", "another cluster is called east"),
        ("west 10.32.0.0/13", "10.32.0.0/13", "disconnect the cluster east"),
        ("west fd00::/64", "fd00::/48", "run `weave cluster leave` first"),
    ],
)
def test_a_change_must_keep_the_clusters_joined(changed: str, network_range: str, reason: str | None) -> None:
    state = west(EAST, left=(NORTH,))
    refusal = state.reason_to_refuse_config_change(
        decode_cluster(changed), list(map(ip_network, network_range.split()))
    )
    assert refusal is None if reason is None else reason in refusal


def test_a_cluster_that_has_left_may_remove_its_name() -> None:
    assert west(EAST, left=(WEST,)).reason_to_refuse_config_change(None, ()) is None
