"""The pools of a service follow the health of its backends, and health checks decide which backends are up."""

from dataclasses import replace

import pytest

from weave.api.traffic.services import CHECK_INTERVAL_S, HealthCheck, ServicePort, ServiceSpec
from weave.model.addresses import IPAddress, IPNetwork, parse_address, parse_ip_interface, parse_network
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.services.backends.health import RECHECK_S, BackendHealth
from weave.traffic.services.balancing import (
    eligible_backends,
    external_ip_pools,
    pools_for_container,
    pools_left_to_host,
    service_ip_pools,
    services_sharing_external_ips,
)
from weave.traffic.services.definitions.networks import backends_in_subnets
from weave.traffic.services.gossip import Backend, BackendState, Service, decode_backends, encode_backends

H1, H2, H3 = (PeerName(f"00:00:00:00:00:0{number}") for number in (1, 2, 3))
WEB1, SICK, WEB2, NEW = (parse_address(f"10.32.0.{number}") for number in range(1, 5))
ELSEWHERE, EXTERNAL_IP = parse_address("10.33.0.1"), parse_address("192.0.2.50")
V4, V6, SECOND = map(parse_network, ("10.32.0.0/24", "fd00::/64", "10.33.0.0/24"))
BACKENDS = {
    H1: (Backend(WEB1, BackendState.UP), Backend(SICK, BackendState.DOWN)),
    H2: (Backend(WEB2, BackendState.UP),),
    H3: (Backend(NEW, BackendState.STARTING), Backend(ELSEWHERE, BackendState.UP)),
}
ALL = UsableBackendHosts(H1, frozenset({H1, H2, H3}))
SHOP = Service(
    ServiceSpec(
        "shop",
        (ServicePort(80, 8080, "tcp"), ServicePort(500, 500, "udp", port_count=100)),
        "web",
        HealthCheck("tcp", 8080),
    ),
    (parse_ip_interface("10.32.0.9/24"), parse_ip_interface("10.33.0.9/24")),
    (EXTERNAL_IP,),
)


@pytest.mark.parametrize(
    ("me", "reachable", "recent", "prefer_local", "expected"),
    [
        (H1, {H1, H2, H3}, set(), False, [WEB1, WEB2]),
        (H1, {H1, H2, H3}, set(), True, [WEB1]),
        (H3, {H1, H2, H3}, set(), True, [WEB1, WEB2]),
        (H1, {H1}, {H2}, False, [WEB1]),
        (H3, {H3}, {H2}, False, [WEB2]),
        (H3, {H3}, set(), False, []),
    ],
)
def test_clients_use_the_backends_that_are_up_on_reachable_hosts(
    me: PeerName, reachable: set[PeerName], recent: set[PeerName], prefer_local: bool, expected: list[IPAddress]
) -> None:
    hosts = UsableBackendHosts(me, frozenset(reachable), last_resort=frozenset(recent))
    assert eligible_backends(backends_in_subnets(SHOP, BACKENDS, [V4]), hosts, prefer_local=prefer_local) == expected
    assert eligible_backends(backends_in_subnets(SHOP, BACKENDS, [V6]), hosts, prefer_local=prefer_local) == []


@pytest.mark.parametrize(("other", "expected"), [(BackendState.UP, [WEB2]), (BackendState.DOWN, [WEB1])])
def test_a_paused_backend_is_the_last_choice(other: BackendState, expected: list[IPAddress]) -> None:
    paused = decode_backends(encode_backends([Backend(WEB1, BackendState.UP, is_paused=True)]))
    assert eligible_backends({H1: paused, H2: (Backend(WEB2, other),)}, ALL, prefer_local=True) == expected


def test_routed_clients_prefer_local_backends_and_the_other_backends_keep_their_connections() -> None:
    pool = service_ip_pools(SHOP, BACKENDS, ALL, NetworkMap(), prefer_local=True)[
        Frontend(SHOP.addresses[0].ip, "tcp", 80)
    ]
    assert pool == Pool(
        (BackendAddress(WEB1, 8080),),
        standby_backends=frozenset({BackendAddress(WEB2, 8080)}),
        draining_backends=frozenset({BackendAddress(SICK, 8080), BackendAddress(NEW, 8080)}),
    )


@pytest.mark.parametrize(("serving", "is_replaceable"), [({H1, H3}, True), ({H3}, False)])
def test_the_flows_of_a_failed_host_move_only_if_another_backend_is_ready(
    serving: set[PeerName], is_replaceable: bool
) -> None:
    failed, target = frozenset({H2}), BackendAddress(WEB2, 8080)
    hosts = UsableBackendHosts(H3, frozenset(serving), last_resort=failed, silent=failed, failed=failed)
    pool = service_ip_pools(SHOP, BACKENDS, hosts, NetworkMap())[Frontend(SHOP.addresses[0].ip, "tcp", 80)]
    assert (target in pool.draining_backends, target in pool.replaceable_backends) == (is_replaceable, is_replaceable)


def test_a_stopped_host_is_preferred_to_a_silent_host() -> None:
    hosts = UsableBackendHosts(H3, frozenset({H3}), standby=frozenset({H2}), last_resort=frozenset({H1}))
    assert eligible_backends(backends_in_subnets(SHOP, BACKENDS, [V4]), hosts, prefer_local=False) == [WEB2]


def test_an_external_ip_has_the_backends_of_all_subnets_but_a_container_only_those_of_its_own() -> None:
    ports = Frontend(EXTERNAL_IP, "udp", 500, 599)
    assert [item.address for item in external_ip_pools(SHOP, BACKENDS, ALL)[ports].active_backends] == [
        WEB1,
        WEB2,
        ELSEWHERE,
    ]
    found = pools_for_container(SHOP, [SECOND], NetworkMap(), BACKENDS, ALL)
    assert {frontend.address for frontend in found} == {SHOP.addresses[1].ip, EXTERNAL_IP}
    assert found[ports].active_backends == (BackendAddress(ELSEWHERE, 500),)


@pytest.mark.parametrize("is_near", [False, True])
@pytest.mark.parametrize("ingress", [H1, H2])
def test_all_ingress_hosts_hash_sticky_clients_over_the_same_backends(ingress: PeerName, is_near: bool) -> None:
    service = replace(SHOP, spec=replace(SHOP.spec, is_sticky=True, prefers_local_backends=is_near))
    here, other = (replace(ALL, local_peer=peer) for peer in (ingress, H3))
    assert external_ip_pools(service, BACKENDS, here) == external_ip_pools(service, BACKENDS, other)
    assert service_ip_pools(service, BACKENDS, here, NetworkMap(), prefer_local=True) == service_ip_pools(
        service, BACKENDS, other, NetworkMap()
    )


@pytest.mark.parametrize("is_sticky", [False, True])
def test_near_applies_to_containers_and_without_affinity_to_external_clients(is_sticky: bool) -> None:
    service = replace(SHOP, spec=replace(SHOP.spec, is_sticky=is_sticky, prefers_local_backends=True))
    frontend, remote = Frontend(EXTERNAL_IP, "tcp", 80), BackendAddress(WEB2, 8080)
    assert remote in pools_for_container(service, [V4], NetworkMap(), BACKENDS, ALL)[frontend].standby_backends
    assert (remote in external_ip_pools(service, BACKENDS, ALL)[frontend].active_backends) == is_sticky


def states(*failures: str) -> list[BackendState]:
    health, seen = BackendHealth(next_check_at=0), []
    for failure in failures:
        health.record_result(failure, health.next_check_at)
        seen.append(health.state)
    return seen


def test_a_backend_is_up_after_one_success_and_down_after_two_failures() -> None:
    assert states("refused", "", "refused", "", "refused", "refused", "", "") == [
        BackendState.STARTING,
        BackendState.UP,
        BackendState.UP,
        BackendState.UP,
        BackendState.UP,
        BackendState.DOWN,
        BackendState.DOWN,
        BackendState.UP,
    ]


def test_a_result_that_differs_is_checked_again_soon() -> None:
    health = BackendHealth(next_check_at=0)
    health.record_result("", 10.0)
    assert health.next_check_at == 10 + CHECK_INTERVAL_S
    health.record_result("refused", 12.0)
    assert health.next_check_at == 12 + RECHECK_S
    assert not health.down_reason, "it is still up"
    health.record_result("refused", 12.5)
    assert (health.state, health.down_reason) == (BackendState.DOWN, "refused")


def test_aligning_a_check_does_not_extend_its_interval() -> None:
    health = BackendHealth(next_check_at=0)
    health.record_result("", 10.6)
    assert health.next_check_at == 10 + CHECK_INTERVAL_S


def test_a_backend_that_never_starts_is_checked_ever_more_rarely() -> None:
    health = BackendHealth(next_check_at=0)
    delays = []
    for _ in range(6):
        before = health.next_check_at
        health.record_result("refused", before)
        delays.append(health.next_check_at - before)
    assert delays == sorted(delays)
    assert delays[-1] == CHECK_INTERVAL_S


def test_a_host_treats_containers_as_external_clients_only_at_external_ips() -> None:
    assert all(pool.masquerades_containers for pool in external_ip_pools(SHOP, BACKENDS, ALL).values())
    assert not any(pool.masquerades_containers for pool in service_ip_pools(SHOP, BACKENDS, ALL, NetworkMap()).values())


@pytest.mark.parametrize(
    ("subnet", "ports"), [(V4, [53]), (SECOND, []), (parse_network("10.34.0.0/24"), [])], ids=["one", "both", "neither"]
)
def test_a_container_leaves_the_ports_of_another_network_on_a_shared_external_ip_to_its_host(
    subnet: IPNetwork, ports: list[int]
) -> None:
    dns = Service(
        replace(SHOP.spec, name="dns", ports=(ServicePort(53, 53, "udp"),)), SHOP.addresses[1:], (EXTERNAL_IP,)
    )
    sharing = services_sharing_external_ips([SHOP, dns])
    assert pools_left_to_host(sharing, [subnet], NetworkMap()) == {
        Frontend(EXTERNAL_IP, "udp", port): Pool((), is_left_to_host=True) for port in ports
    }


def test_each_service_ip_of_a_network_has_the_backends_of_all_its_subnets() -> None:
    networks = NetworkMap({V4: "shop", SECOND: "shop"}, {V4: (SECOND,), SECOND: (V4,)})
    pools = pools_for_container(SHOP, [V4], networks, BACKENDS, ALL)
    for address in (*(own.ip for own in SHOP.addresses), EXTERNAL_IP):
        backends = pools[Frontend(address, "tcp", 80)].active_backends
        assert [backend.address for backend in backends] == [WEB1, WEB2, ELSEWHERE]
