"""Networks of several hosts: names, subnets, and what happens where hosts disagree."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest
from trio.testing import MockClock

from store import MemoryStore
from tests.unit.codes.assertions import assert_replayed
from tests.unit.component_warnings import warning_texts
from tests.unit.controllers.host import ME, FakeMesh, fake_host
from tests.unit.controllers.networks.host import build_networks
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.controllers.networks.compose import ComposeServiceDigests
from weave.controllers.networks.registry import NETWORKS, NetworkEntry, NetworkRegistry
from weave.controllers.networks.spec import NetworkOptions
from weave.mesh.gossip.entries import ChannelChange
from weave.model.addresses import IPNetwork
from weave.model.names import PeerName

OTHERS = [PeerName(f"02:00:00:00:00:0{number}") for number in (2, 3)]
FRONT, BACK, ELSEWHERE = (ip_network(f"10.40.{number}.0/24") for number in (1, 2, 3))


def made(store: MemoryStore) -> NetworkRegistry:
    return NetworkRegistry(store, FakeMesh(), ME)  # type: ignore[arg-type]


def entry(owner: PeerName, name: str, *subnets: object) -> ChannelChange:
    return ChannelChange(owner, b"id", NETWORKS.encode(NetworkEntry(name, tuple(subnets))))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("settings", "is_allowed"), [((False, None), True), ((None, None), False), ((False, True), False)]
)
async def test_a_network_allows_external_access_only_if_it_is_known_not_to_be_internal(
    settings: tuple[bool | None, ...], is_allowed: bool
) -> None:
    networks = made(MemoryStore())
    for peer, is_internal in zip(OTHERS, settings, strict=True):
        network = NetworkEntry("shop", (FRONT,), is_internal=is_internal)
        networks.apply_network_gossip([ChannelChange(peer, b"id", NETWORKS.encode(network))])
    assert networks.allows_external_access("shop") is is_allowed


@pytest.mark.parametrize(
    ("subnet", "is_internal", "is_project"),
    [
        ("10.42.25.0/24", False, True),
        ("10.42.25.0/24", True, False),
        ("10.42.25.0/28", False, False),
        ("172.28.0.0/16", False, False),
    ],
)
async def test_weave_allocates_unasked_only_in_open_networks_with_spare_addresses(
    autojump_clock: MockClock, subnet: str, is_internal: bool, is_project: bool
) -> None:
    async with fake_host() as home:
        networks = build_networks(home, [ip_network("10.32.0.0/12")])
        network = NetworkEntry("mail", (ip_network(subnet),), is_internal=is_internal)
        networks.registry.apply_network_gossip([ChannelChange(OTHERS[0], b"id", NETWORKS.encode(network))])
        assert networks.subnet_allocator.find_project_networks() == ({ip_network(subnet): "mail"} if is_project else {})


async def test_an_address_is_in_the_network_whose_subnet_has_it_on_any_host(autojump_clock: MockClock) -> None:
    networks = made(MemoryStore())
    await networks.put("a", NetworkEntry("front", (FRONT,)))
    networks.apply_network_gossip([entry(OTHERS[0], "back", BACK)])
    assert [networks.network_of(ip_address(text)) for text in ("10.40.1.9", "10.40.2.9", "10.32.0.9", "fd00::1")] == [
        "front",
        "back",
        "",
        "",
    ]
    assert networks.subnets("back") == (BACK,)
    assert networks.isolated_subnets() == {FRONT, BACK}


async def test_networks_survive_a_restart_and_are_forgotten_when_removed(autojump_clock: MockClock) -> None:
    store = MemoryStore()
    network = NetworkEntry("front", (FRONT,), (ip_address("10.40.1.7"),))
    await made(store).put("a", network)
    again = made(store)
    await again.republish_stored_networks()
    assert dict(again.local_docker_networks) == {"a": network}
    assert again.static_ips() == set(network.static_ips)
    await again.remove("a")
    await again.remove("a")
    once_more = made(store)
    await once_more.republish_stored_networks()
    assert not once_more.local_docker_networks


async def test_two_subnets_of_a_network_are_a_fault_only_if_another_network_has_one(autojump_clock: MockClock) -> None:
    networks = made(MemoryStore())
    await networks.put("a", NetworkEntry("shop", (BACK,), has_automatic_subnets=True))
    networks.apply_network_gossip([entry(OTHERS[0], "shop", FRONT)])
    assert networks.network_map.can_reach([BACK], FRONT[9])
    assert not networks.subnet_mismatch_findings()
    networks.apply_network_gossip([entry(OTHERS[1], "blog", FRONT)])
    assert networks.subnet_mismatch_findings()


@pytest.mark.parametrize("automatic", [FRONT, ELSEWHERE])
async def test_explicit_subnets_of_one_name_stay_isolated(autojump_clock: MockClock, automatic: IPNetwork) -> None:
    networks = made(MemoryStore())
    await networks.put("a", NetworkEntry("shop", (BACK,)))
    chosen = NETWORKS.encode(NetworkEntry("shop", (automatic,), has_automatic_subnets=True))
    networks.apply_network_gossip([ChannelChange(OTHERS[1], b"id", chosen)])
    assert networks.network_map.can_reach([BACK], automatic[9])
    networks.apply_network_gossip([entry(OTHERS[0], "shop", FRONT)])
    assert not networks.network_map.siblings
    assert networks.subnet_mismatch_findings()


async def test_restored_siblings_count_until_they_are_released(autojump_clock: MockClock) -> None:
    networks = made(MemoryStore())
    await networks.put("a", NetworkEntry("shop", (FRONT,)))
    networks.set_restored_siblings(siblings := {FRONT: (BACK,), BACK: (FRONT,)})
    assert (networks.network_map.siblings, networks.network_of(BACK[9])) == (siblings, "shop")
    networks.set_restored_siblings({})
    assert (networks.network_map.siblings, networks.isolated_subnets()) == ({}, {FRONT})


async def test_the_subnet_of_most_hosts_counts(autojump_clock: MockClock) -> None:
    networks = made(MemoryStore())
    await networks.put("a", NetworkEntry("shop", (FRONT,)))
    networks.apply_network_gossip([entry(owner, "shop", ELSEWHERE) for owner in OTHERS])
    assert networks.subnets("shop") == (ELSEWHERE, FRONT)
    [warning] = warning_texts(networks.component)
    assert f"its subnet is {FRONT} on this host, but {ELSEWHERE} on other hosts" in warning
    assert_replayed("docker-subnet-mismatch", BROKEN, networks.component.warnings())
    assert networks.network_of(ip_address("10.40.1.9")) == networks.network_of(ip_address("10.40.3.9")) == "shop"
    networks.apply_network_gossip([ChannelChange(owner, b"id", None) for owner in OTHERS])
    assert not networks.subnet_mismatch_findings()
    await networks.put("a", NetworkEntry("shop", (BACK, FRONT)))
    networks.apply_network_gossip([entry(OTHERS[0], "shop", FRONT)])
    assert not networks.subnet_mismatch_findings()


async def test_a_network_in_the_common_subnet_that_has_one_of_its_own_elsewhere_is_reported(
    autojump_clock: MockClock,
) -> None:
    networks = made(MemoryStore())
    await networks.put("a", NetworkEntry("mesh", ()))
    networks.apply_network_gossip([entry(OTHERS[0], "mesh"), entry(OTHERS[1], "shop", BACK)])
    assert not networks.subnet_mismatch_findings()
    await networks.put("b", NetworkEntry("shop", ()))
    [warning] = (conflict.text for conflict in networks.subnet_mismatch_findings())
    assert f"network shop cannot reach other hosts: its subnet is the common subnet on this host, but {BACK}" in warning


def test_senseless_entries_of_others_are_counted() -> None:
    networks = made(MemoryStore())
    networks.apply_network_gossip(
        [ChannelChange(OTHERS[0], b"\xff", b"\xc0"), ChannelChange(OTHERS[0], b"id", b"\xc0")]
    )
    assert networks.invalid_entry_count == 2
    assert not networks.isolated_subnets()


def digests(**configs: str) -> tuple[ComposeServiceDigests, ...]:
    return tuple(
        ComposeServiceDigests(name, config, "repository", "image", "command") for name, config in configs.items()
    )


@pytest.mark.parametrize(("deployed", "count"), [(("web",), 0), ((), 1)])
async def test_the_replicas_of_a_deployment_may_differ(
    deployed: tuple[str, ...], count: int, autojump_clock: MockClock
) -> None:
    networks = made(MemoryStore())
    local = NetworkEntry("app_default", (FRONT,), compose_service_digests=digests(web="1"), deployed_services=("web",))
    await networks.put("a", local)
    remote = replace(local, compose_service_digests=digests(web="2"), deployed_services=deployed)
    networks.apply_network_gossip([ChannelChange(OTHERS[0], b"id", NETWORKS.encode(remote))])
    assert len(warning_texts(networks.component)) == count


async def test_a_service_with_another_configuration_on_another_host_is_reported(autojump_clock: MockClock) -> None:
    networks = made(MemoryStore())
    await networks.put("a", NetworkEntry("app_default", (FRONT,), compose_service_digests=digests(db="1", web="2")))
    remote = NetworkEntry("app_default", (FRONT,), compose_service_digests=digests(cache="3", db="4", web="2"))
    networks.apply_network_gossip([ChannelChange(OTHERS[0], b"id", NETWORKS.encode(remote))])
    [warning] = warning_texts(networks.component)
    assert f"app_default is shared with {OTHERS[0]}, which runs db with a different configuration" in warning
    assert_replayed("compose-config-differs", WARNING, networks.component.warnings())


async def test_networks_are_listed_with_their_hosts(autojump_clock: MockClock) -> None:
    networks = made(MemoryStore())
    await networks.put("a", NetworkEntry("shop", (FRONT,)))
    await networks.put(
        "b", NetworkEntry(networks.cluster_wide_network_name("app", NetworkOptions(is_host_scoped=True)), (BACK,))
    )
    await networks.put("fixed", NetworkEntry("", ()))
    networks.apply_network_gossip([entry(OTHERS[0], "shop", FRONT)])
    assert networks.network_reports() == [
        {"Name": "app", "Subnets": [str(BACK)], "Scope": "host", "Hosts": ["h1"]},
        {"Name": "shop", "Subnets": [str(FRONT)], "Scope": "global", "Hosts": [OTHERS[0], "h1"]},
    ]


@pytest.mark.parametrize(("key", "runtime"), [("id", "docker"), ("podman/db", "podman")])
async def test_a_second_shared_network_gets_the_command_that_isolates_it(key: str, runtime: str) -> None:
    networks = made(MemoryStore())
    await networks.put(key, NetworkEntry("db", (), is_shared_by_default=NetworkOptions().is_shared_by_default(())))
    networks.apply_network_gossip([entry(OTHERS[0], "db"), entry(OTHERS[1], "shop", FRONT)])
    assert not networks.component.warnings()
    networks.apply_network_gossip([entry(OTHERS[1], "proxy")])
    [warning] = warning_texts(networks.component)
    assert f"{runtime} network create -d weave --opt subnet=own db`" in warning
    assert_replayed("networks-shared", WARNING, networks.component.warnings())
    intended = NetworkOptions(wants_dedicated_subnet=False)
    await networks.put(key, NetworkEntry("db", (), is_shared_by_default=intended.is_shared_by_default(())))
    assert not networks.component.warnings()
