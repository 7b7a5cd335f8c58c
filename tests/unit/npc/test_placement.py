"""Where pods are: the source's word and the router's put together."""

from dataclasses import replace
from ipaddress import ip_address

import pytest

from tests.unit.npc.router_endpoints import elsewhere, endpoint
from weave.errors import RemoteError
from weave.model.containers.labels import POD_NAME, POD_NAMESPACE
from weave.npc.endpoints import GRACE_S, HOST, EndpointStore, NetworkEndpoint, parse_router_endpoints
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.policy.model import ClusterSnapshot, ContainerPort, Namespace, NamespacedName, Pod, Protocol
from weave.npc.policy.parsing.fields import MAX_NAME_CHARACTERS
from weave.npc.ruleset.compiler import LocalPods

ONE, TWO, THREE = (ip_address(f"10.32.0.{number}") for number in (1, 2, 3))
WEB = NamespacedName("x", "web")
SPACES = {"x": Namespace("x", {})}
OF_POD = {POD_NAMESPACE: "x", POD_NAME: "web"}


def raw(**changes: object) -> dict[str, object]:
    return {
        "mac": "02:00:00:00:00:01",
        "container": "c",
        "interface": "ethwe",
        "addresses": ["10.32.0.1/12"],
        "peer": "p",
        "nickname": "h1",
        "local": True,
        "labels": {"app": "web"},
        **changes,
    }


def test_a_pod_has_the_addresses_of_its_endpoints() -> None:
    cluster = ClusterSnapshot({WEB: Pod("x", "web", {}, ())}, SPACES)
    placed = CompilerInputBuilder(PodSource.KUBERNETES).build(cluster, [endpoint("c", ONE, **OF_POD)])
    assert placed.local_pods == LocalPods({WEB: (ONE,)})
    assert placed.cluster.pods[WEB].addresses == (ONE,)


def test_moved_pod_keeps_its_new_address_while_the_old_sandbox_exists() -> None:
    cluster = ClusterSnapshot({WEB: Pod("x", "web", {}, (TWO,))}, SPACES)
    placed = CompilerInputBuilder(PodSource.KUBERNETES).build(cluster, [endpoint("c", ONE, **OF_POD)])
    assert placed.cluster.pods[WEB].addresses == (ONE, TWO)
    assert placed.local_pods == LocalPods({WEB: (ONE,)})


@pytest.mark.parametrize("labels", [{}, {POD_NAMESPACE: "x", POD_NAME: "other"}])
def test_router_overrides_a_stale_address_from_the_source(labels: dict[str, str]) -> None:
    cluster = ClusterSnapshot({WEB: Pod("x", "web", {}, (TWO,))}, SPACES)
    placed = CompilerInputBuilder(PodSource.KUBERNETES).build(
        cluster, [endpoint("c", ONE, **OF_POD), endpoint("d", TWO, **labels)]
    )
    assert placed.cluster.pods[WEB].addresses == (ONE,)


def test_unreported_pod_is_not_admitted() -> None:
    placed = CompilerInputBuilder(PodSource.KUBERNETES).build(
        ClusterSnapshot(), [endpoint("c", ONE, **OF_POD), endpoint("plain", TWO)]
    )
    assert placed.local_pods == LocalPods(non_pod_addresses=frozenset({TWO}))
    assert placed.pods_awaiting_metadata == {WEB}


def test_pod_in_an_unreported_namespace_is_not_admitted() -> None:
    placement, reported = (
        CompilerInputBuilder(PodSource.KUBERNETES),
        ClusterSnapshot({WEB: Pod("x", "web", {}, ())}, SPACES),
    )
    for cluster, pods, pending in (
        (replace(reported, namespaces={}), {}, {WEB}),
        (reported, {WEB: (ONE,)}, set()),
        (replace(reported, namespaces={}), {}, {WEB}),
    ):
        placed = placement.build(cluster, [endpoint("c", ONE, **OF_POD)])
        assert (placed.local_pods, placed.pods_awaiting_metadata) == (LocalPods(pods), pending)


def test_remote_pods_come_from_the_source() -> None:
    cluster = ClusterSnapshot({WEB: Pod("x", "web", {}, (TWO,))})
    placed = CompilerInputBuilder(PodSource.KUBERNETES).build(cluster, [endpoint("c", ONE, is_local=False, **OF_POD)])
    assert placed.cluster.pods is cluster.pods
    assert placed.local_pods == LocalPods()


def test_pods_of_other_hosts_have_the_addresses_of_their_second_interface_too() -> None:
    cluster = ClusterSnapshot({WEB: Pod("x", "web", {}, (TWO,))})
    second = replace(endpoint("c", THREE, is_local=False, **OF_POD), is_secondary=True)
    placement = CompilerInputBuilder(PodSource.KUBERNETES)
    placed = placement.build(cluster, [second, replace(second, labels={POD_NAMESPACE: "x", POD_NAME: "other"})])
    assert placed.cluster.pods[WEB].addresses == (TWO, THREE)
    assert placed.local_pods == LocalPods()
    assert placement.build(cluster, [second]).cluster.pods[WEB] is placed.cluster.pods[WEB]


def test_containers_count_as_pods_without_kubernetes() -> None:
    cluster = ClusterSnapshot(
        {NamespacedName("default", "c"): Pod("default", "c", {}, (), (ContainerPort("web", 80, Protocol.TCP),))}
    )
    placed = CompilerInputBuilder(PodSource.CONTAINERS).build(
        cluster,
        [
            endpoint("c", ONE, app="web"),
            endpoint("c", TWO, mac="second", app="web"),
            endpoint("far", THREE, is_local=False, **{"weave.local/namespace": "y"}),
            endpoint(HOST, "10.32.0.9"),
        ],
    )
    assert placed.cluster.pods == {
        NamespacedName("default", "c"): Pod(
            "default",
            "c",
            {"app": "web"},
            (ONE, TWO),
            (ContainerPort("web", 80, Protocol.TCP),),
            "h1",
            container_id="c",
        ),
        NamespacedName("y", "far"): Pod(
            "y", "far", {"weave.local/namespace": "y"}, (THREE,), (), "h1", container_id="far"
        ),
    }
    assert placed.local_pods == LocalPods(
        {NamespacedName("default", "c"): (ONE, TWO)},
        frozenset({ip_address("10.32.0.9")}),
        "h1",
        detects_snat_clients=True,
    )
    assert placed.cluster.namespaces["y"].labels == {"kubernetes.io/metadata.name": "y"}


def test_containers_of_one_name_on_several_hosts_are_pods_of_their_own() -> None:
    placed = CompilerInputBuilder(PodSource.CONTAINERS).build(
        ClusterSnapshot(),
        [endpoint("blue", ONE, app="web"), elsewhere("blue", TWO, "h2", role="admin"), elsewhere("far", THREE, "h2")],
    )
    assert {str(key): (pod.labels, pod.addresses) for key, pod in placed.cluster.pods.items()} == {
        "default/blue": ({"app": "web"}, (ONE,)),
        "default/blue@h2": ({"role": "admin"}, (TWO,)),
        "default/far": ({}, (THREE,)),
    }
    assert placed.local_pods == LocalPods({NamespacedName("default", "blue"): (ONE,)}, detects_snat_clients=True)


def test_duplicate_nicknames_and_container_names_stay_unique() -> None:
    placed = CompilerInputBuilder(PodSource.CONTAINERS).build(
        ClusterSnapshot(),
        [
            elsewhere("blue", ONE, "h2", "p2"),
            elsewhere("blue", TWO, "h2", "p3"),
            elsewhere("blue@h2", THREE, "h4", "p4"),
        ],
    )
    assert {key.name: pod.addresses for key, pod in placed.cluster.pods.items()} == {
        "blue@h2": (ONE,),
        "blue@h2@p3": (TWO,),
        "blue@h2@p4": (THREE,),
    }


def test_long_names_are_shortened_and_stay_unique() -> None:
    name, long = "b" * 200, "n" * 255
    containers = [
        endpoint(name, ONE),
        elsewhere(name, TWO, long, "p2"),
        elsewhere(name, THREE, long, "p3"),
        elsewhere(f"{long}1", "10.32.0.4", "h2"),
        elsewhere(f"{long}2", "10.32.0.5", "h2"),
    ]
    first, again = (
        CompilerInputBuilder(PodSource.CONTAINERS).build(ClusterSnapshot(), containers).cluster.pods for _ in range(2)
    )
    assert first == again
    assert len(first) == len(containers)
    assert all(
        len(key.name) <= MAX_NAME_CHARACTERS and len(pod.node or "") <= MAX_NAME_CHARACTERS
        for key, pod in first.items()
    )
    assert first[NamespacedName("default", name)].addresses == (ONE,)


def test_manifests_name_the_ports_of_all_containers_of_a_name() -> None:
    ports = (ContainerPort("web", 80, Protocol.TCP),)
    cluster = ClusterSnapshot({NamespacedName("default", "blue"): Pod("default", "blue", {}, (), ports)})
    placed = CompilerInputBuilder(PodSource.CONTAINERS).build(
        cluster, [elsewhere("blue", ONE, "h2"), elsewhere("blue", TWO, "h3")]
    )
    assert {key.name: pod.ports for key, pod in placed.cluster.pods.items()} == {"blue@h2": ports, "blue@h3": ports}


@pytest.mark.parametrize("mode", PodSource)
def test_what_did_not_change_is_the_same_object(mode: PodSource) -> None:
    placement, cluster = CompilerInputBuilder(mode), ClusterSnapshot({WEB: Pod("x", "web", {}, ())}, SPACES)
    first = placement.build(cluster, [endpoint("c", ONE, **OF_POD)])
    second = placement.build(cluster, [endpoint("c", ONE, **OF_POD)])
    assert second.cluster.pods[WEB] is first.cluster.pods[WEB]
    assert second.cluster.namespaces is first.cluster.namespaces


# Endpoints


def test_router_endpoints_are_parsed() -> None:
    generation, [found] = parse_router_endpoints({"generation": 3, "endpoints": [raw()]})
    assert generation == 3
    assert found == NetworkEndpoint(
        "02:00:00:00:00:01",
        "c",
        (ONE,),
        is_local=True,
        peer_nickname="h1",
        labels={"app": "web"},
        peer_name="p",
        subnets=("10.32.0.0/12",),
        interface="ethwe",
    )
    assert found.namespaced_name == NamespacedName("default", "c")


@pytest.mark.parametrize(
    "value",
    [
        None,
        {},
        {"endpoints": []},
        {"generation": "1", "endpoints": []},
        {"generation": 1, "endpoints": [raw(addresses=["x"])]},
        {"generation": 1, "endpoints": [raw(labels=None)]},
        {"generation": 1, "endpoints": [{}]},
        {"generation": 1, "endpoints": ["x"]},
    ],
)
def test_answers_that_hold_no_endpoints_are_refused(value: object) -> None:
    with pytest.raises(RemoteError):
        parse_router_endpoints(value)


def test_other_hosts_endpoints_outlive_a_restart_of_the_router_for_a_while() -> None:
    endpoint_store = EndpointStore()
    near, far = endpoint("near", ONE), endpoint("far", TWO, is_local=False)
    endpoint_store.replace_endpoints([near, far])
    endpoint_store.record_router_restart(100.0)
    endpoint_store.replace_endpoints([])
    assert endpoint_store.endpoints(101.0) == [far]
    assert endpoint_store.restart_grace_deadline() == 100.0 + GRACE_S
    assert endpoint_store.endpoints(100.0 + GRACE_S) == []
    assert endpoint_store.restart_grace_deadline() is None


def test_new_router_endpoints_override_previous_ones_immediately() -> None:
    endpoint_store = EndpointStore()
    far = endpoint("far", TWO, is_local=False)
    endpoint_store.replace_endpoints([far])
    endpoint_store.record_router_restart(100.0)
    moved = replace(far, addresses=(THREE,))
    endpoint_store.replace_endpoints([moved])
    assert endpoint_store.endpoints(101.0) == [moved]


def test_an_endpoint_that_did_not_change_is_the_same_object() -> None:
    endpoint_store = EndpointStore()
    endpoint_store.replace_endpoints([endpoint("c", ONE)])
    [before] = endpoint_store.endpoints(0.0)
    endpoint_store.replace_endpoints([endpoint("c", ONE)])
    assert endpoint_store.endpoints(0.0)[0] is before
