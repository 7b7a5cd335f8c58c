"""What `weave check` reports about joined clusters."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest

from tests.unit.api.fake import report
from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import severity_of
from weave.controllers.lww import VersionedValue
from weave.diagnosis.judge.causes import merge_findings
from weave.features.clusters.findings import ClusterHealth, explain_isolated_client_subnet
from weave.features.clusters.gossip import ClusterRegistration, decode_cluster
from weave.features.clusters.state import ClusterState
from weave.model.names import PeerName

WEST, EAST, TWIN = map(decode_cluster, ("west 10.32.0.0/13", "east 10.40.0.0/14", "twin 10.40.0.0/13"))
W1, E1, E2 = (PeerName(f"02:00:00:00:00:0{number}") for number in range(3))


def healthy() -> ClusterHealth:
    state = ClusterState(WEST, [ip_network("10.32.0.0/11")])
    for cluster in (WEST, EAST, TWIN):
        state.registry.set(W1, cluster, VersionedValue(1, ClusterRegistration(True)))
    state.update({W1: WEST, E1: EAST, E2: EAST})
    return ClusterHealth(state, {W1: "w1", E1: "e1", E2: "e2"}, {W1, E1, E2}, (), {})


def faults(health: ClusterHealth) -> list[tuple[str, str]]:
    return [(severity_of(item), item.cause) for item in health.findings() if severity_of(item) != "note"]


def test_a_note_lists_the_working_clusters() -> None:
    [note] = healthy().findings()
    assert (severity_of(note), note.cause) == ("note", "west (local), east (connected)")


def test_a_cluster_that_has_joined_no_other_cluster_has_no_finding() -> None:
    assert not list(replace(healthy(), state=ClusterState(WEST, [])).findings())


def test_faults_of_a_cluster_and_of_its_hosts() -> None:
    assert faults(replace(healthy(), reachable_peers={W1})) == [("broken", "no host of the cluster east is reachable")]
    assert faults(replace(healthy(), reachable_peers={W1, E1}, peers_with_link_down={W1, E1, E2})) == [
        ("doubt", "cannot reach e2 in the cluster east"),
        ("broken", "there is no data path to e1 in the cluster east"),
    ]


def test_the_finding_and_the_warning_about_an_unreachable_cluster_are_shown_once() -> None:
    [found] = replace(healthy(), reachable_peers={W1}).findings()
    assert len(merge_findings([found, codes.CLUSTER_UNREACHABLE.finding(found.host, cluster="east")])) == 1


def test_an_unreachable_relay_is_a_warning_while_the_sites_reach_each_other() -> None:
    health, relay = healthy(), replace(decode_cluster("hub 10.48.0.0/14"), ranges=())
    health.state.registry.set(W1, relay, VersionedValue(1, ClusterRegistration(True)))
    health.state.update({W1: WEST, E1: EAST, E2: relay})
    health = replace(health, reachable_peers={W1, E1})
    assert faults(health) == [("doubt", "no host of the cluster hub is reachable")]
    assert health.reaches_all_joined_clusters


def test_the_command_for_an_unreachable_cluster_changes_nothing() -> None:
    assert [item.fix_command for item in replace(healthy(), reachable_peers={W1}).findings()] == [""]


@pytest.mark.parametrize(
    ("health", "address", "owner", "reason"),
    [
        (healthy(), "10.40.0.1", E1, ""),
        (healthy(), "10.32.0.1", None, ""),
        (healthy(), "192.0.2.1", None, ""),
        (healthy(), "fd00::1", None, ""),
        (healthy(), "10.40.0.1", None, "no container or host of the cluster east has 10.40.0.1"),
        (healthy(), "10.44.0.1", None, "this host ignores the cluster twin: 10.40.0.0/13 overlaps cluster east"),
        (healthy(), "10.60.0.1", None, "10.60.0.1 is in --network-range, but in no joined cluster"),
        (replace(healthy(), reachable_peers={W1}), "10.40.0.1", E1, "no host of the cluster east is reachable"),
        (replace(healthy(), reachable_peers={W1, E2}), "10.40.0.1", E1, "cannot reach e1 in the cluster east"),
        (
            replace(healthy(), peers_with_link_down={E1}),
            "10.40.0.1",
            E1,
            "there is no data path to e1 in the cluster east",
        ),
        (
            replace(
                healthy(),
                route_conflicts={EAST.ranges[0]: Finding("cluster-unrouted", "router", "no route", "move it")},
            ),
            "10.40.0.1",
            E1,
            "no route",
        ),
    ],
)
def test_why_an_address_does_not_answer(health: ClusterHealth, address: str, owner: PeerName, reason: str) -> None:
    assert (
        "".join(item.text.partition(";")[0] for item in health.explain_unreachable_address(ip_address(address), owner))
        == reason
    )


@pytest.mark.parametrize(
    ("source", "destination", "is_isolated"),
    [
        ("10.33.0.1/16", "10.40.0.1", True),
        ("10.32.0.1/16", "10.40.0.1", False),
        ("10.32.0.1/13", "10.40.0.1", False),
        ("10.33.0.1/16", "10.32.0.1", False),
        ("10.33.0.1/16", "fd00::1", False),
    ],
)
def test_only_the_default_subnet_reaches_other_clusters(source: str, destination: str, is_isolated: bool) -> None:
    client = report()["Endpoints"][0].copy()
    client["Addresses"] = [source]
    found = explain_isolated_client_subnet(client, ip_address(destination), [EAST], [ip_network("10.32.0.0/16")])
    assert [item.remedy for item in found] == ["attach the client to the default subnet"] * is_isolated


def test_a_cluster_without_a_data_path_is_not_listed_as_working() -> None:
    assert [finding.code for finding in replace(healthy(), peers_with_link_down={E1, E2}).findings()] == [
        "cluster-link-down"
    ]
