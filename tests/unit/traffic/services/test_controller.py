"""The service controller, with its registry, balancer and container tables, on a mock clock."""

from dataclasses import replace
from itertools import takewhile

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.traffic.services.host import PEER, Host
from weave.api.address_request import StaticIpRequest
from weave.api.diagnosis.severity import BROKEN
from weave.api.errors import Conflict, NotFound
from weave.api.traffic.services import HealthCheck, ServicePort, ServiceSpec, count_backends
from weave.controllers.lww import VersionedValue
from weave.controllers.networks.previous_addresses import ReservationKind
from weave.controllers.presence.limits import FAIL_AFTER_S, HOLD_S, RETAIN_S
from weave.errors import EnvironmentFailure, LocalError
from weave.mesh.gossip.entries import ChannelChange
from weave.model.addresses import parse_address, parse_ip_interface, parse_network
from weave.nft.hooks import SERVICES
from weave.nft.table import TableSchema, table_deletion_script
from weave.system.reconciler import running_reconcilers
from weave.traffic.balancing.frontend_table import EMPTY
from weave.traffic.balancing.pools import Frontend
from weave.traffic.services import balancer
from weave.traffic.services.backends import local_backends
from weave.traffic.services.definitions import registry
from weave.traffic.services.gossip import DEFINITIONS, Backend, BackendState
from weave.traffic.services.table_controller import RESYNC_S

SHOP = ServiceSpec("shop", (ServicePort(80, 8080),), "label:app=web", HealthCheck("tcp", 8080))
SERVICE_IP = parse_address("10.32.1.1")
HTTP = Frontend(SERVICE_IP, "tcp", 80)
LOCAL, REMOTE = "10.32.0.2", "10.32.0.3"


@pytest.fixture
async def host(monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery) -> Host:
    """Return a host with a client and a backend of the service shop, which has another backend on a peer."""
    host = Host(monkeypatch)
    host.attach("client", "10.32.0.1")
    host.attach("web", LOCAL, app="web")
    await host.start(nursery)
    await host.services.commands.add(SHOP)
    host.receive_backends("shop", Backend(parse_address(REMOTE), BackendState.UP))
    assert await host.backends_in("client") == {HTTP: {LOCAL, REMOTE}}
    return host


async def test_a_failed_health_check_removes_the_backend_without_a_reload(
    host: Host, autojump_clock: MockClock
) -> None:
    loads = host.loads
    host.unhealthy.add("web")
    assert await host.backends_in("client") == {HTTP: {REMOTE}}
    assert {target.address for target in host.snapshots[-1].pools[HTTP].draining_backends} == {parse_address(LOCAL)}
    host.unhealthy.clear()
    assert (await host.backends_in("client"), host.loads) == ({HTTP: {LOCAL, REMOTE}}, loads)


@pytest.mark.parametrize(
    ("previous_ips", "backends"), [(["10.32.0.9"], {LOCAL}), ([], {LOCAL, "10.32.0.9"})], ids=["restarted", "attached"]
)
async def test_the_previous_ip_of_a_restarted_container_is_not_a_second_backend(
    previous_ips: list[str], backends: set[str], host: Host, autojump_clock: MockClock
) -> None:
    await host.previous_addresses.reserve_ips(ReservationKind.PERMANENT, "web", tuple(map(parse_address, previous_ips)))
    web = host.attachments[1]
    host.attachments[1] = replace(web, addresses=(*web.addresses, parse_ip_interface("10.32.0.9/12")))
    host.services.containers_changed()
    assert await host.backends_in("client") == {HTTP: {*backends, REMOTE}}


async def test_a_backend_stays_up_until_its_edited_health_check_has_a_result(
    host: Host, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async def fail_slowly(*_args: object) -> str:
        await trio.sleep(12)
        return "HTTP status 404"

    monkeypatch.setattr(local_backends, "run_health_check", fail_slowly)
    for port in (8081, 8082):
        await host.services.commands.add(replace(SHOP, health_check=HealthCheck("tcp", port)))
        assert await host.backends_in("client") == {HTTP: {LOCAL, REMOTE}}
    await trio.sleep(30)
    assert await host.backends_in("client") == {HTTP: {REMOTE}}


async def test_a_drained_host_keeps_its_route_but_gets_no_new_connections(
    host: Host, autojump_clock: MockClock
) -> None:
    host.services.backends.drains.set_host_drained(True)
    assert await host.backends_in("client") == {HTTP: {REMOTE}}
    assert host.services.status.draining_addresses() == {SERVICE_IP}


async def test_the_backends_of_an_unreachable_host_are_a_last_resort_for_a_minute(
    host: Host, autojump_clock: MockClock
) -> None:
    host.reach()
    assert await host.backends_in("client") == {HTTP: {LOCAL}}
    host.unhealthy.add("web")
    assert await host.backends_in("client") == {HTTP: {REMOTE}}
    await trio.sleep(HOLD_S)
    assert await host.backends_in("client") == {HTTP: set()}


@pytest.mark.parametrize(
    ("announcement", "backends"),
    [("", {LOCAL, REMOTE}), ("services-restart", {LOCAL, REMOTE}), ("router-stop", {LOCAL})],
)
async def test_a_host_without_a_router_keeps_its_flows_while_its_tunnel_answers(
    host: Host, autojump_clock: MockClock, announcement: str, backends: set[str]
) -> None:
    host.presence.prober.live_tunnels.add(PEER)
    if announcement:
        host.presence.receive(announcement, PEER)
    host.reach()
    await trio.sleep(RETAIN_S)
    assert await host.backends_in("client") == {HTTP: backends}
    pool = host.snapshots[-1].pools[HTTP]
    assert (len(pool.all_backends), pool.draining_backends, host.hung_connection_scans) == (2, frozenset(), [])


async def test_only_the_clients_with_idle_connections_to_a_failed_host_are_scanned_again(
    host: Host, autojump_clock: MockClock
) -> None:
    await trio.sleep(HOLD_S + RESYNC_S - trio.current_time() % RESYNC_S + 1)
    host.clients_with_idle_connections.add("client")
    host.reach()
    await trio.sleep(FAIL_AFTER_S)
    assert sorted(host.hung_connection_scans) == ["", "client", "client", "client", "web"]


async def test_an_isolated_host_serves_locally_and_resets_nothing(host: Host, autojump_clock: MockClock) -> None:
    host.presence.prober.is_lan_up = False
    host.reach()
    await trio.sleep(RETAIN_S)
    assert await host.backends_in("client") == {HTTP: {LOCAL}}
    assert (len(host.snapshots[-1].pools[HTTP].standby_backends), host.hung_connection_scans) == (1, [])


async def test_a_new_container_has_its_table_before_it_is_used(host: Host, autojump_clock: MockClock) -> None:
    loads = host.loads
    await host.services.tables.wait_until_services_reachable(host.attach("late", "10.32.0.4"))
    assert host.loads == loads + 1


async def test_a_name_selector_follows_dns_names_without_a_resync(host: Host, autojump_clock: MockClock) -> None:
    await host.services.commands.add(replace(SHOP, selector="api"))
    await trio.sleep(RESYNC_S + 6 - trio.current_time() % RESYNC_S)
    await host.name_registrar.add("web", "api", parse_address(LOCAL))
    assert await host.backends_in("client") == {HTTP: {LOCAL, REMOTE}}
    await host.name_registrar.remove("web", "api", None)
    assert await host.backends_in("client") == {HTTP: {REMOTE}}


@pytest.mark.parametrize("separator", ["-", "_"], ids=["Docker", "Podman"])
async def test_a_compose_selector_omits_the_same_service_of_another_project(
    host: Host, separator: str, autojump_clock: MockClock
) -> None:
    selector = "label:com.docker.compose.project=store,com.docker.compose.service=www"
    await host.services.commands.add(replace(SHOP, selector=selector))
    for project, address in (("store", "10.32.0.4"), ("blog", "10.32.0.5")):
        host.attach(project, address)
        for name in ("www", separator.join([project, "www", "1"])):
            await host.name_registrar.add(project, name, parse_address(address))
    assert await host.backends_in("client") == {HTTP: {"10.32.0.4", REMOTE}}


async def test_a_flushed_table_is_restored(host: Host, autojump_clock: MockClock) -> None:
    host.flushed.add("client")
    assert (await host.backends_in("client"), host.flushed) == ({HTTP: {LOCAL, REMOTE}}, set())


async def test_untranslated_flows_are_deleted_after_a_udp_frontend_is_added_or_restored(
    host: Host, autojump_clock: MockClock
) -> None:
    assert host.scanned == []
    await host.services.commands.add(replace(SHOP, ports=(ServicePort(53, 53, "udp"),)))
    await trio.sleep(5)
    assert sorted(host.scanned) == ["client", "web"]
    host.flushed.add("client")
    await trio.sleep(5)
    assert host.scanned[2:] == ["client"]


async def test_a_table_that_cannot_be_loaded_is_reported_and_retried(host: Host, autojump_clock: MockClock) -> None:
    host.load_error = "nft is broken"
    with pytest.raises(EnvironmentFailure, match="is stored, but does not work on this host: nft is broken"):
        await host.services.commands.add(replace(SHOP, ports=(ServicePort(100, 100, port_count=10),)))
    await trio.sleep(30)
    assert "nft is broken" in str([*host.services.status.component.warnings()])
    assert_replayed("service-table-failed", BROKEN, host.services.status.component.warnings())
    host.load_error = ""
    await trio.sleep(30)
    assert await host.backends_in("client") == {Frontend(SERVICE_IP, "tcp", 100, 109): {LOCAL, REMOTE}}
    assert [*host.services.status.component.warnings()] == []


async def test_a_changed_service_keeps_its_ip(host: Host, autojump_clock: MockClock) -> None:
    report = await host.services.commands.add(replace(SHOP, is_sticky=True))
    assert (report["Addresses"], len(report["Changes"])) == ([str(SERVICE_IP)], 1)
    with pytest.raises(Conflict, match="to change the address"):
        await host.services.commands.add(SHOP, [StaticIpRequest(parse_ip_interface("10.32.1.9/12"))])


async def test_only_its_own_service_may_claim_a_service_ip(host: Host, autojump_clock: MockClock) -> None:
    [owner_id] = host.addresses.allocated
    assert host.gossiped.find_other_service("container", SERVICE_IP) == owner_id
    assert host.gossiped.find_other_service(owner_id, SERVICE_IP) is None


async def test_a_removed_service_releases_its_ip_and_ends_its_flows(host: Host, autojump_clock: MockClock) -> None:
    assert host.reserved[SERVICE_IP]
    await host.services.commands.remove("shop")
    assert await host.backends_in("client") == {}
    assert (host.addresses.allocated, host.reserved[SERVICE_IP]) == ({}, frozenset())
    assert any(SERVICE_IP in snapshot.removed_frontends for snapshot in host.snapshots)
    with pytest.raises(NotFound):
        await host.services.commands.remove("shop")


async def test_a_service_that_another_host_removes_releases_its_ip_at_once(
    host: Host, autojump_clock: MockClock
) -> None:
    receive_definition(host, VersionedValue(1000, None))
    await trio.sleep(0.5)
    assert host.addresses.allocated == {}


async def test_conntrack_is_scanned_only_after_the_host_table_is_gone(
    host: Host, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    table = host.services.tables.balancer.host_client_table
    table.update({Frontend(SERVICE_IP, "udp", 53): EMPTY})
    await table.wait_until_kernel_in_sync()
    table.update({Frontend(SERVICE_IP, "udp", 53): None})
    host.kernel.actual = TableSchema()
    monkeypatch.setattr(balancer, "end_stale_connections", lambda *_: host.kernel.log.append("scan"))
    host.services.tables.balancer.backend_tracker.request_conntrack_scan()
    await host.services.tables.balancer.sync_container_tables()
    assert table_deletion_script(SERVICES) in takewhile(lambda event: event != "scan", host.kernel.log)
    assert "scan" in host.kernel.log


async def test_a_refused_service_allocates_nothing(
    host: Host, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = replace(SHOP, name="other")
    with pytest.raises(Conflict, match="address of another service"):
        await host.services.commands.add(other, [StaticIpRequest(parse_ip_interface(f"{SERVICE_IP}/12"))])
    monkeypatch.setattr(registry, "MAX_SERVICES", 1)
    with pytest.raises(LocalError, match="limit of 1 services"):
        await host.services.commands.add(other)
    assert len(host.addresses.allocated) == 1


async def test_the_loops_sleep_until_there_is_a_service(
    monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    async def loops_that_wake() -> set[str]:
        await trio.sleep(10 * RESYNC_S)
        before = {loop: loop.reconcile_count for loop in running_reconcilers()}
        await trio.sleep(2 * RESYNC_S)
        return {loop.name for loop, count in before.items() if loop.reconcile_count > count}

    host = Host(monkeypatch)
    host.attach("web", LOCAL, app="web")
    await host.start(nursery)
    assert await loops_that_wake() == set()
    await host.services.commands.add(SHOP)
    assert await loops_that_wake() >= {"services", "services-resync", "services-gc"}


async def test_a_service_follows_its_backend_into_another_network(host: Host, autojump_clock: MockClock) -> None:
    host.add_network("wiki", parse_network("10.42.7.0/24"))
    host.attach("web", "10.42.7.2/24", app="web")
    host.attach("db", "10.42.7.3/24")
    assert await host.backends_in("db") == {Frontend(parse_address("10.42.7.102"), "tcp", 80): {"10.42.7.2"}}
    assert await host.backends_in("client") == {HTTP: {LOCAL, REMOTE}}
    [report] = host.services.status.reports()
    assert (len(report["Backends"]), count_backends(report)) == (3, (2, 2))
    [(exported, backends)] = host.services.backends.services_with_local_backends().values()
    assert ([address.ip for address in exported.addresses], backends) == ([SERVICE_IP], [parse_address(LOCAL)])


def receive_definition(host: Host, entry: VersionedValue) -> None:
    change = ChannelChange(PEER, DEFINITIONS.encode_key("shop"), DEFINITIONS.encode(entry))
    host.services.component.gossip_handlers[DEFINITIONS.channel]([change])


async def test_a_removal_wins_against_the_concurrent_extension_by_another_host(
    host: Host, autojump_clock: MockClock
) -> None:
    _, entry = host.services.state.definitions.winning_write("shop")
    await host.services.commands.remove("shop")
    extended = replace(entry.value, addresses=(*entry.value.addresses, parse_ip_interface("10.42.7.9/24")))
    receive_definition(host, VersionedValue(entry.version + 1, extended))
    assert not host.services.status.reports("shop")


async def test_a_service_is_not_extended_until_its_conflict_is_resolved(host: Host, autojump_clock: MockClock) -> None:
    _, entry = host.services.state.definitions.winning_write("shop")
    receive_definition(
        host, replace(entry, value=replace(entry.value, addresses=(parse_ip_interface("10.32.9.9/12"),)))
    )
    host.add_network("shop_default", parse_network("10.42.7.0/24"))
    host.attach("web2", "10.42.7.2/24", app="web")
    await trio.sleep(5)
    [report] = host.services.status.reports("shop")
    assert (len(report["Addresses"]), report["Conflicts"]) == (1, ["10.32.9.9"])
    await host.services.commands.add(SHOP)
    await trio.sleep(5)
    [report] = host.services.status.reports("shop")
    assert (len(report["Addresses"]), report["Conflicts"]) == (2, [])
