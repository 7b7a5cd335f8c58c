"""A service in the common network and in isolated networks, whose subnets lie inside the common subnet."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network

import pytest

from weave.api.traffic.services import HealthCheck, ServicePort, ServiceSpec
from weave.controllers.lww import VersionedValue
from weave.errors import LocalError
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import Pools
from weave.traffic.services.balancing import external_ip_pools, pools_for_container, pools_for_host
from weave.traffic.services.definitions.networks import ServiceNetworkPlanner, resolvable_service_ips, subnet_of_backend
from weave.traffic.services.gossip import (
    Backend,
    BackendState,
    Placement,
    Service,
    decode_backends,
    decode_definition,
    encode_backends,
    encode_definition,
)

COMMON, WIKI, BLOG, ATTACHED = map(ip_network, ("10.32.0.0/12", "10.42.7.0/24", "10.42.8.0/24", "10.42.9.0/24"))
NETWORKS = NetworkMap({WIKI: "wiki", BLOG: "blog"})
PLANNER = ServiceNetworkPlanner(frozenset({COMMON}), NETWORKS)
H1, H2 = PeerName("h1"), PeerName("h2")
HOSTS = UsableBackendHosts(H1, frozenset({H1, H2}))
SPEC = ServiceSpec("wiki", (ServicePort(80, 80),), "web", HealthCheck("none"))
SERVICE = Service(SPEC, (ip_interface("10.32.0.9/12"), ip_interface("10.42.7.9/24")), (ip_address("192.0.2.50"),))
WORKLOAD = "label:com.docker.compose.project=wiki,com.docker.compose.service=web"


def backend(cidr: str, container: int = 1) -> Backend:
    address = ip_interface(cidr)
    return Backend(address.ip, BackendState.UP, prefix_length=address.network.prefixlen, container_number=container)


BACKENDS = {H1: (backend("10.32.0.2/12"), backend("10.42.7.2/24")), H2: (backend("10.42.7.3/24"),)}


def active(pools: Pools) -> dict[str, list[str]]:
    return {str(key.address): [str(target.address) for target in pool.active_backends] for key, pool in pools.items()}


def test_a_client_gets_the_service_ip_and_the_backends_of_its_own_network() -> None:
    assert active(pools_for_container(SERVICE, [COMMON], NETWORKS, BACKENDS, HOSTS)) == {
        "10.32.0.9": ["10.32.0.2"],
        "192.0.2.50": ["10.32.0.2"],
    }
    assert active(pools_for_container(SERVICE, [WIKI], NETWORKS, BACKENDS, HOSTS)) == {
        "10.42.7.9": ["10.42.7.2", "10.42.7.3"],
        "192.0.2.50": ["10.42.7.2", "10.42.7.3"],
    }
    assert not pools_for_container(SERVICE, [BLOG], NETWORKS, BACKENDS, HOSTS)


def test_an_external_ip_gives_new_connections_to_one_address_of_each_container() -> None:
    [pool] = external_ip_pools(SERVICE, BACKENDS, HOSTS).values()
    assert [str(target.address) for target in pool.active_backends] == ["10.32.0.2", "10.42.7.3"]
    assert [str(target.address) for target in pool.draining_backends] == ["10.42.7.2"]


def test_an_external_ip_prefers_the_address_that_sees_the_client() -> None:
    backends = {H1: (replace(backend("10.32.0.2/12"), needs_masquerade=True), backend("10.42.7.2/24"))}
    assert active(external_ip_pools(SERVICE, backends, HOSTS)) == {"192.0.2.50": ["10.42.7.2"]}


def test_a_host_without_an_ip_in_an_isolated_network_uses_only_its_own_containers() -> None:
    assert active(pools_for_host(SERVICE, [COMMON], NETWORKS, BACKENDS, HOSTS))["10.42.7.9"] == ["10.42.7.2"]
    assert len(active(pools_for_host(SERVICE, [COMMON, WIKI], NETWORKS, BACKENDS, HOSTS))["10.42.7.9"]) == 2


def test_the_prefix_length_identifies_the_network_and_older_routers_get_the_smallest_subnet() -> None:
    assert subnet_of_backend(SERVICE, backend("10.42.7.2/12")) == COMMON
    assert subnet_of_backend(SERVICE, Backend(ip_address("10.42.7.2"), BackendState.UP)) == WIKI


def test_gossip_keeps_the_identity_of_backends_and_the_placement() -> None:
    assert decode_backends(encode_backends(BACKENDS[H1])) == BACKENDS[H1]
    entry = VersionedValue(1, replace(SERVICE, external_ips=(), placement=Placement.AWAITS_BACKEND))
    assert decode_definition("wiki", encode_definition(entry)) == entry


def test_dns_omits_the_service_ip_of_a_removed_network() -> None:
    assert resolvable_service_ips(SERVICE, {}, NETWORKS) == [*SERVICE.addresses]
    assert resolvable_service_ips(SERVICE, {}, NetworkMap()) == [SERVICE.addresses[0]]
    assert resolvable_service_ips(SERVICE, BACKENDS, NetworkMap()) == [*SERVICE.addresses]


@pytest.mark.parametrize(
    ("selector", "containers", "placement", "subnets"),
    [
        ("web", [], Placement.AWAITS_BACKEND, set()),
        ("web", [{WIKI}], Placement.FOLLOWS_BACKENDS, {WIKI}),
        ("web", [{COMMON, WIKI}, {BLOG}], Placement.FOLLOWS_BACKENDS, {COMMON, WIKI}),
        ("label:app=web", [{COMMON}, {BLOG}, {ATTACHED}], Placement.FOLLOWS_BACKENDS, {COMMON, BLOG}),
    ],
)
def test_a_new_service_is_in_the_networks_of_its_backends(
    selector: str, containers: list[set[object]], placement: Placement, subnets: set[object]
) -> None:
    spec = replace(SPEC, selector=selector)
    assert PLANNER.plan_for_command(spec, None, map(frozenset, containers)) == (placement, subnets)


def test_an_external_ip_for_a_name_of_two_projects_is_refused() -> None:
    with pytest.raises(LocalError, match=r"blog, wiki .* --of PROJECT/web"):
        PLANNER.plan_for_command(replace(SPEC, external_ips=("any",)), None, [frozenset({WIKI}), frozenset({BLOG})])


@pytest.mark.parametrize(
    ("placement", "selector", "container", "is_extended"),
    [
        (Placement.FOLLOWS_BACKENDS, "web", {COMMON, WIKI}, True),
        (Placement.FOLLOWS_BACKENDS, "web", {WIKI}, False),
        (Placement.FOLLOWS_BACKENDS, "label:app=web", {WIKI}, True),
        (Placement.AWAITS_BACKEND, "web", {WIKI}, True),
        (Placement.FIXED, WORKLOAD, {WIKI}, False),
        (Placement.UNSPECIFIED, WORKLOAD, {WIKI}, True),
        (Placement.UNSPECIFIED, "label:app=web", {WIKI}, False),
        (Placement.UNSPECIFIED, "label:weave.service=wiki", {COMMON, WIKI}, True),
        (Placement.UNSPECIFIED, "label:weave.service=wiki", {WIKI}, False),
    ],
)
def test_a_stored_service_spreads_only_as_its_placement_says(
    placement: Placement, selector: str, container: set[object], is_extended: bool
) -> None:
    service = Service(replace(SPEC, selector=selector), SERVICE.addresses[:1], placement=placement)
    assert PLANNER.find_missing_subnets(service, [frozenset(container)]) == [WIKI] * is_extended
