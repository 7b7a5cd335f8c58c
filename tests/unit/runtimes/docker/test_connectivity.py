"""The options, the IPv6 ports and the findings of Docker networks."""

from dataclasses import replace
from ipaddress import ip_address

import pytest
import trio
from trio.testing import MockClock

from store.memory import MemoryStore
from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.host import fake_host
from tests.unit.controllers.networks.host import build_networks
from tests.unit.runtimes.docker.cached import cache_of
from tests.unit.runtimes.docker.connectivity_inputs import DUAL_STACK, MAC, container, network, port
from tests.unit.runtimes.docker.driver_host import ENDPOINT, POOL, FakeEngine, call, connectivity_of, join, made
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.controllers.networks.firewall.restrictions import Restrictions
from weave.errors import EnvironmentFailure
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY, ForeignInterface
from weave.model.containers.runtime_containers import ContainerNetworking, RuntimeContainer
from weave.netlink.sock_diag import Listener
from weave.nft.foreign.ruleset import FirewallRuleset, parse_iptables_save
from weave.runtimes.docker.client.daemon import DockerDaemon, parse_network_info
from weave.runtimes.docker.connectivity.findings import container_findings, docker_proxy_findings, network_findings
from weave.runtimes.docker.connectivity.input_rules import is_restricted
from weave.runtimes.docker.connectivity.listing import parse_port_map, read_listing
from weave.runtimes.docker.connectivity.options import (
    HOST_BINDING,
    ICC,
    MASQUERADE,
    BridgeOptions,
    parse_bridge_options,
)
from weave.runtimes.docker.connectivity.records import ConnectivityRecords
from weave.runtimes.docker.connectivity.state import (
    DYNAMIC,
    EndpointRecord,
    NetworkSettings,
    ProxyReason,
    apply_host_bindings,
    build_restrictions,
    find_ipv4_only_ports,
    list_ipv6_ports,
)
from weave.runtimes.docker.driver.network import DRIVER_OPTIONS

LOOPBACK = NetworkSettings(BridgeOptions(host_binding=ip_address("127.0.0.1")))
WEB, OTHER = (
    ForeignInterface(name, "eth0", MAC, (ip_address(address),), 5, DOCKER_GATEWAY, ())
    for name, address in (("web", "172.18.0.2"), ("other", "172.18.0.3"))
)


def restrict(record: EndpointRecord, *interfaces: ForeignInterface) -> Restrictions:
    return build_restrictions([record], {MAC: "web"}, interfaces)


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({ICC: "true", MASQUERADE: "1", HOST_BINDING: "0.0.0.0"}, BridgeOptions()),
        ({ICC: "0", MASQUERADE: "False"}, BridgeOptions(allows_icc=False, masquerades=False)),
        ({HOST_BINDING: "127.0.0.1", "subnet": "own"}, LOOPBACK.options),
    ],
)
def test_honoured_options_get_no_finding(options: dict[str, str], expected: BridgeOptions) -> None:
    assert parse_bridge_options(options) == expected
    assert [*network_findings(parse_network_info(network(Options=options)), ())] == []


@pytest.mark.parametrize("options", [{ICC: "no"}, {"com.docker.network.bridge.gateway_mode_ipv4": "isolated"}])
def test_an_unenforced_restriction_is_an_error(options: dict[str, str]) -> None:
    assert_replayed(
        "network-option-not-enforced", BROKEN, network_findings(parse_network_info(network(Options=options)), ())
    )


def test_a_gateway_has_no_effect_unless_a_host_has_its_ip() -> None:
    shop = parse_network_info(network(IPAM={"Driver": "weave", "Config": [{"Gateway": "10.40.0.1"}]}))
    assert_replayed("network-option-ignored", WARNING, network_findings(shop, ()))
    assert [*network_findings(shop, [ip_address("10.40.0.1")])] == []


def test_a_container_of_an_earlier_release_needs_a_restart() -> None:
    assert_replayed(
        "network-option-needs-restart", BROKEN, container_findings(container(Options={ICC: "false"}), ["e"])
    )
    assert [*container_findings(container(), ["e"])] == []


def test_lost_ports_get_a_finding() -> None:
    networks = {**container().networks_by_endpoint, "lan": parse_network_info(network("lan", Driver="macvlan"))}
    lost = replace(container(), networks_by_endpoint=networks, requests_ports=True)
    assert_replayed("published-port-lost", BROKEN, container_findings(lost, ()))


def test_the_host_binding_applies_to_the_ports_that_name_no_ip() -> None:
    listed = (port(80, "0.0.0.0"), port(81, "0.0.0.0"), port(32768, "0.0.0.0"), port(32769, "::"))
    record = EndpointRecord(LOOPBACK, MAC, (port(80), port(81, "0.0.0.0"), port(DYNAMIC)), listed)
    assert {bound.version: bound.ports for bound in restrict(record).bound_ports} == {4: {80, 32768}, 6: {80, 32769}}
    assert list_ipv6_ports(record) == []
    assert restrict(replace(record, is_gateway=False)) == Restrictions()


def test_the_check_sees_the_ports_at_their_host_binding() -> None:
    listed = (port(80, "0.0.0.0"), port(80, "::"), port(81, "0.0.0.0"))
    record = EndpointRecord(LOOPBACK, MAC, (port(80), port(81, "0.0.0.0")), listed)
    web = RuntimeContainer("c1", "web", {}, ContainerNetworking(published_ports=listed))
    bound = apply_host_bindings(web, restrict(record).bound_ports)
    assert bound.networking.published_ports == (port(80, "127.0.0.1"), port(81, "0.0.0.0"))


def test_a_container_is_held_until_its_dynamic_ports_are_known() -> None:
    record = EndpointRecord(LOOPBACK, MAC, (port(DYNAMIC),))
    assert restrict(record, WEB, OTHER).settled_ips == {*OTHER.addresses}
    assert restrict(replace(record, listed_ports=()), WEB, OTHER).settled_ips is None


def test_a_container_without_masquerading_is_held_until_its_ip_is_known() -> None:
    record = EndpointRecord(NetworkSettings(BridgeOptions(masquerades=False)), MAC)
    assert restrict(record, OTHER).settled_ips == {*OTHER.addresses}
    assert restrict(record, WEB, OTHER) == Restrictions(unmasqueraded=(WEB,))


def test_only_external_ipv6_bindings_are_dnated() -> None:
    requested = (port(1), port(2, "0.0.0.0"), port(3, "::1"), port(4, "2001:db8::1"))
    assert list_ipv6_ports(EndpointRecord(DUAL_STACK, MAC, requested)) == [port(1, "::"), port(4, "2001:db8::1")]


def test_a_server_needs_an_ipv6_socket() -> None:
    listeners = [Listener(6, ip_address(ip), number, 1) for ip, number in (("0.0.0.0", 1), ("0.0.0.0", 2), ("::", 2))]
    assert find_ipv4_only_ports(listeners, [ip_address("fd00::2")]) == {(6, 1)}


@pytest.mark.parametrize(
    ("policy", "rules", "expected"),
    [
        ("ACCEPT", ["INPUT -p tcp --dport 22 -j DROP", "INPUT -j LOG"], False),
        ("ACCEPT", ["INPUT -s 2001:db8::/32 -p tcp --dport 443 -j DROP"], True),
        ("ACCEPT", ["INPUT -m set --match-set banned src -j user", "user -j REJECT"], True),
        ("ACCEPT", ["INPUT -j NFQUEUE --queue-num 1"], True),
        ("DROP", ["INPUT -m rt --rt-type 0 -j DROP", "INPUT -j user", "user -p tcp --dport 443 -j ACCEPT"], False),
        ("DROP", ["INPUT -s 2001:db8::/32 -p tcp --dport 443 -j ACCEPT"], True),
        ("DROP", ["INPUT -i wg0 -j ACCEPT"], True),
        ("DROP", ["INPUT -j user", "user -s 2001:db8::/32 -j RETURN", "user -j ACCEPT"], True),
        ("DROP", ["INPUT -g user", "INPUT -j ACCEPT"], True),
    ],
)
def test_input_restricts_a_port_if_it_may_drop_any_client(policy: str, rules: list[str], expected: bool) -> None:
    saved = "\n-A ".join([f"*filter\n:INPUT {policy} [0:0]\n:user - [0:0]", *rules])
    assert is_restricted(parse_iptables_save(saved, 6), ["eth0", "wg0"], port(443, "::")) == expected


def test_unreadable_rules_restrict_every_port() -> None:
    assert is_restricted(FirewallRuleset(is_incomplete=True), ["eth0"], port(443, "::"))


def test_a_host_without_known_uplinks_restricts_every_port() -> None:
    assert is_restricted(FirewallRuleset(), [], port(443, "::"))


@pytest.mark.parametrize("reason", [reason for reason in ProxyReason if reason is not ProxyReason.OWN_FIREWALL])
def test_ipv6_clients_of_docker_proxy_get_a_finding(reason: ProxyReason) -> None:
    web, record = container(port(443, "::"), EnableIPv6=True), EndpointRecord(DUAL_STACK, MAC, (port(443),))
    assert_replayed(
        "ipv6-clients-hidden",
        WARNING,
        docker_proxy_findings(web, record, {port(443, "::"): reason}, is_reverse_proxy=False),
    )
    assert [*docker_proxy_findings(web, record, {}, is_reverse_proxy=True)] == []


@pytest.mark.parametrize(("host_ip", "is_proxy", "count"), [("::", True, 1), ("::", False, 0), ("0.0.0.0", True, 0)])
def test_without_ipv6_only_a_reverse_proxy_gets_the_finding(host_ip: str, is_proxy: bool, count: int) -> None:
    assert len([*docker_proxy_findings(container(port(443, host_ip)), None, {}, is_reverse_proxy=is_proxy)]) == count


@pytest.mark.parametrize("bindings", [7, [{}], [{"Proto": 6, "Port": 80, "HostPort": 70000}]])
def test_an_invalid_port_map_is_refused(bindings: object) -> None:
    with pytest.raises(EnvironmentFailure):
        parse_port_map(bindings)


@pytest.mark.parametrize(
    ("fields", "priority", "expected"), [({}, 0, "b"), ({"EnableIPv6": True}, 0, "c"), ({}, 1, "c")]
)
async def test_the_gateway_network_is_chosen_as_docker_does(fields: dict, priority: int, expected: str) -> None:
    engine = FakeEngine()
    engine.networks = {"a": network("a", Internal=True), "b": network("b"), "c": network("c", **fields)}
    endpoints = {name: {"NetworkID": name, "EndpointID": name} for name in "cba"}
    endpoints["c"]["GwPriority"] = priority
    engine.containers = [{"Id": "c1", "State": "running", "NetworkSettings": {"Networks": endpoints}}]
    assert [listed.gateway_endpoint for listed in (await read_listing(engine, cache_of(engine))).containers] == [
        expected
    ]


async def test_the_ports_of_all_other_networks_are_blocked_without_masquerading() -> None:
    engine = FakeEngine()
    engine.networks = {"a": network("a"), "b": network("b"), "c": network("c", Driver="bridge")}
    engine.containers = [
        {
            "Id": name,
            "State": "running",
            "NetworkSettings": {"Networks": {name: {"NetworkID": name, "EndpointID": name}}},
            "Ports": [{"Type": "tcp", "PublicPort": number, "PrivatePort": 80}],
        }
        for number, name in enumerate("abc", 1)
    ]
    ports = (await read_listing(engine, cache_of(engine))).list_ports_outside("a")
    record = EndpointRecord(NetworkSettings(BridgeOptions(masquerades=False)), MAC, blocked_ports=ports)
    assert restrict(record, WEB, OTHER).blocked_ports_by_client == {WEB.addresses[0]: (port(2), port(3))}


async def test_records_outlast_a_restart() -> None:
    store = MemoryStore()
    before, after = ConnectivityRecords(store), ConnectivityRecords(store)
    before.networks["n"] = DUAL_STACK
    before.endpoints["e"] = EndpointRecord(
        LOOPBACK, MAC, (port(1),), (port(1, "::"),), False, (port(2, "::"),), (port(3),), (port(4),)
    )
    await before.save()
    await after.load()
    assert (after.networks, after.endpoints) == (before.networks, before.endpoints)


async def test_an_invalid_option_is_refused(autojump_clock: MockClock) -> None:
    async with fake_host() as home:
        options = {DRIVER_OPTIONS: {HOST_BINDING: "localhost"}}
        response = await call(made(home, FakeEngine()), "NetworkDriver.CreateNetwork", NetworkID="n", Options=options)
        assert "should be an IP address" in str(response["Err"])


async def test_icc_is_blocked_while_docker_is_silent_and_after_a_restart(autojump_clock: MockClock) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        engine.is_silent = True
        driver = made(home, engine)
        await nursery.start(driver.run)
        await call(driver, "NetworkDriver.CreateNetwork", NetworkID="n", Options={DRIVER_OPTIONS: {ICC: "false"}})
        await join(driver)
        restarted = connectivity_of(home, DockerDaemon(engine), build_networks(home)).component
        await restarted.restore_state()
        [server] = home.containers.attachments()
        client = {"ContainerID": "c2", "Addresses": []}
        assert_replayed("icc-disabled", BROKEN, restarted.check.explain_unreachable(client, server.addresses[0].ip, ""))
        nursery.cancel_scope.cancel()


async def test_an_exposed_port_leaves_the_default_route_on_weave(autojump_clock: MockClock) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        driver = made(home, engine, is_gateway=True)
        await home.address_manager.ensure_bridge_ip()
        await nursery.start(driver.run)
        engine.address = str((await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"])
        options = {"com.docker.network.endpoint.exposedports": [{"Proto": 6, "Port": 80}]}
        joined = await call(
            driver, "NetworkDriver.Join", NetworkID="n", EndpointID=ENDPOINT, SandboxKey="/s", Options=options
        )
        assert joined.keys() == {"InterfaceName", "StaticRoutes", "Gateway", "DisableGatewayService"}
        nursery.cancel_scope.cancel()
