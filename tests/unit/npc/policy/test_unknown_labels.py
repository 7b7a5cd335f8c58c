"""A container with unknown labels gets no connection that its real labels would deny."""

from dataclasses import replace
from ipaddress import ip_address

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.npc.random_clusters import clusters
from tests.unit.npc.ruleset.packets import packets
from weave.model.containers.labels import LABELS_UNKNOWN
from weave.npc.endpoints import NetworkEndpoint
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.joined import joined_cluster_addresses
from weave.npc.policy.model import (
    ClusterSnapshot,
    MultiClusterPeer,
    NamespacedName,
    NetworkPolicy,
    Operator,
    PodPeer,
    PolicyRule,
    RemoteClusterEndpoint,
    Requirement,
    Selector,
)
from weave.npc.policy.selectors import EVERYTHING
from weave.npc.policy.unknown_labels import UnknownLabelRewriter

UNKNOWN = {LABELS_UNKNOWN: "true"}
LOST, DB, WEB = (ip_address(f"10.32.0.{number}") for number in (1, 2, 3))
ENDPOINTS = [
    NetworkEndpoint(name, name, (address,), True, "h1", labels)
    for name, address, labels in (("lost", LOST, UNKNOWN), ("db", DB, {"app": "db"}), ("web", WEB, {"app": "web"}))
]
IS_DB = Selector((Requirement("app", Operator.IN, frozenset({"db"})),))
NOT_JOB = Selector((Requirement("app", Operator.NOT_IN, frozenset({"job"})),))
NO_APP = Selector((Requirement("app", Operator.DOES_NOT_EXIST),))


def admitting(selector):
    policy = NetworkPolicy("default", "db", IS_DB, (PolicyRule((PodPeer(None, selector),), None),), None)
    return ClusterSnapshot(policies={NamespacedName("default", "db"): policy})


def allowed_pairs(cluster):
    policies = PolicyIndex(
        UnknownLabelRewriter().add_deny_rules(
            CompilerInputBuilder(PodSource.CONTAINERS).build(cluster, ENDPOINTS).cluster
        )
    )
    pairs = [(LOST, DB), (LOST, WEB), (WEB, LOST), (DB, WEB)]
    return [pair for pair in pairs if evaluate(policies, PodConnection(*map(policies.endpoint_at, pair))).is_allowed]


def test_without_policies_nothing_is_denied():
    assert len(allowed_pairs(ClusterSnapshot())) == 4


@pytest.mark.parametrize("selector", [NOT_JOB, NO_APP, EVERYTHING])
def test_only_connections_that_could_depend_on_the_labels_are_denied(selector):
    assert allowed_pairs(admitting(selector)) == [(LOST, WEB), (DB, WEB)]


def test_in_kubernetes_the_container_is_admitted_only_without_policies():
    assert (
        LOST
        in CompilerInputBuilder(PodSource.KUBERNETES).build(ClusterSnapshot(), ENDPOINTS).local_pods.non_pod_addresses
    )
    assert (
        LOST
        not in CompilerInputBuilder(PodSource.KUBERNETES)
        .build(admitting(NOT_JOB), ENDPOINTS)
        .local_pods.non_pod_addresses
    )


@pytest.mark.parametrize("is_denied", [False, True])
def test_other_clusters_neither_allow_the_container_nor_exempt_it_from_a_deny_rule(is_denied):
    cluster = ClusterSnapshot(joined_cluster_endpoints=(RemoteClusterEndpoint("east", (LOST,), UNKNOWN),))
    peer = MultiClusterPeer(EVERYTHING, PodPeer(EVERYTHING, IS_DB if is_denied else NOT_JOB), is_denied)
    assert joined_cluster_addresses(peer, cluster) == frozenset()


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(clusters(), st.data())
def test_losing_labels_never_allows_a_denied_connection(cluster, data):
    keys = [key for key, pod in cluster.pods.items() if not pod.host_network]
    lost = data.draw(st.sets(st.sampled_from(keys), min_size=1)) if keys else ()
    pods = {
        key: replace(pod, labels=UNKNOWN, name=str(key), namespace="default", ports=()) if key in lost else pod
        for key, pod in cluster.pods.items()
    }
    known, unknown = (
        PolicyIndex(cluster),
        PolicyIndex(UnknownLabelRewriter().add_deny_rules(replace(cluster, pods=pods))),
    )

    def allows(policies, packet):
        ends = policies.endpoint_at(packet.source), policies.endpoint_at(packet.destination)
        return evaluate(policies, PodConnection(*ends, packet.protocol, packet.port)).is_allowed

    assert not [packet for packet in packets(cluster) if allows(unknown, packet) and not allows(known, packet)]
