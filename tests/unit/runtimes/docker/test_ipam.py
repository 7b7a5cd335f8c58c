"""Which address a Docker container gets: its previous address, its static IP, or a free address."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import replace
from functools import partial

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from tests.unit.controllers.host import FakeHost, fake_host
from tests.unit.runtimes.docker.driver_host import ENDPOINT, POOL, FakeEngine, call, join, made
from weave.controllers.containers.gossip.remote_endpoints import RemoteConflictChecker
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.networks.previous_addresses import Reservation, ReservationKind
from weave.model.addresses import parse_address, parse_ip_interface, parse_network
from weave.runtimes.docker.containers.container import parse_container
from weave.runtimes.docker.dns.names import PROVISIONAL
from weave.runtimes.docker.driver import sandboxes
from weave.runtimes.docker.driver.ipam import DEFERRED, UNUSED_S
from weave.runtimes.docker.driver.network import DRIVER_OPTIONS, DockerDriver
from weave.runtimes.docker.driver.restart_queue import MAX_TURN_S
from weave.system.concurrency import gather
from weave.system.reconciler import running_reconcilers
from weave.wire import pack

OTHER = "f" * 64
PERMANENT = ReservationKind.PERMANENT


def listed(
    name: str, *, endpoint: str = "", fixed: str = "", state: str = "exited", networks: int = 1
) -> dict[str, object]:
    """Return a container as Docker lists it."""
    attached = {"EndpointID": endpoint, "IPAMConfig": {"IPv4Address": fixed} if fixed else None}
    return {
        "Id": f"id-of-{name}",
        "Names": [f"/{name}", f"/x/{name}"],
        "State": state,
        "Labels": {"app": name},
        "NetworkSettings": {"Networks": {f"net{number}": attached for number in range(networks)}},
    }


@asynccontextmanager
async def running_driver() -> AsyncIterator[tuple[FakeHost, FakeEngine, DockerDriver]]:
    """Run a driver with a fake Docker engine while the block runs."""
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        driver = made(home, engine)
        await nursery.start(driver.run)
        await wait_all_tasks_blocked()  # otherwise the first resync races with the test
        yield home, engine, driver
        nursery.cancel_scope.cancel()


async def leave(driver: DockerDriver, endpoint: str = ENDPOINT) -> None:
    for method in ("Leave", "DeleteEndpoint"):
        assert "Err" not in await call(driver, f"NetworkDriver.{method}", EndpointID=endpoint)


async def test_a_container_that_starts_again_gets_its_last_address_and_a_new_one_does_not(
    autojump_clock: MockClock,
) -> None:
    async with running_driver() as (home, engine, driver):
        engine.containers = [listed("web"), listed("new", state="created")]
        await driver._ipam_driver.save_addresses_for_restart(
            "web", [[next(iter(home.address_manager.ipam.owned().values()))[0] + 4]]
        )
        assert (await join(driver))[0] != "10.32.0.5/24"
        engine.locked = {"web"}
        assert (await join(driver, OTHER))[0] == "10.32.0.5/24"


async def test_a_container_with_new_primary_ips_keeps_its_previous_ip_in_each_network(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    previous = {"10.32.0.64/26": "10.32.0.100/26", "10.32.0.128/26": "10.32.0.150/26"}
    start_delays_s = [2, 1]

    async def skip_netns_job(*_args: object) -> None:
        await trio.lowlevel.checkpoint()

    async def inspect_once_started(*_segments: str, **_options: object) -> dict[str, object]:
        await trio.sleep(start_delays_s.pop())
        return {"Id": "c0ffee", "Name": "/web", "State": {"Pid": os.getpid()}, "NetworkSettings": {}}

    async with running_driver() as (home, engine, driver):
        engine.containers = [listed("web", networks=2)]
        engine.networks = {"": {}, "n": {}}
        monkeypatch.setattr(sandboxes, "_run_in_netns", skip_netns_job)
        monkeypatch.setattr(engine, "inspect", inspect_once_started)
        monkeypatch.setattr(
            driver._network_controller.registry, "isolated_subnets", lambda: [*map(parse_network, previous)]
        )
        await driver._ipam_driver.save_addresses_for_restart(
            "web", [[parse_ip_interface(address)] for address in previous.values()]
        )
        await join(driver, ENDPOINT, "10.32.0.64/26", Address="10.32.0.70")
        await join(driver, ENDPOINT[:9] + OTHER[9:], "10.32.0.128/26", Address="10.32.0.130")  # the same sandbox
        await trio.sleep(3)
        assigned = {str(address) for row in home.containers.attachments() for address in row.addresses}
        assert assigned == {"10.32.0.70/26", "10.32.0.130/26", *previous.values()}
        reserved = driver._network_controller.previous_addresses.find_ips(PERMANENT, "web")
        assert {f"{address}/26" for address in reserved} == {*previous.values()}
        home.runtime_inventory.set_unready_containers("docker", {})
        resolved = home.record_store.resolve_in_networks((b"web", *home.record_store.apex), [""])
        assert {str(answer.address) for answer in resolved} == {"10.32.0.70", "10.32.0.130"}, "Docker names these IPs"


@pytest.mark.parametrize(("pool", "kept_count"), [(POOL, 1), (f"{POOL} 10.32.0.64/30", 0)], ids=["large", "crowded"])
async def test_repeated_restarts_keep_the_first_and_the_last_ip(
    pool: str, kept_count: int, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async def answer(*_args: object, **_options: object) -> dict[str, object]:
        await trio.lowlevel.checkpoint()
        return {"Id": "c0ffee", "Name": "/web", "State": {"Pid": os.getpid()}, "NetworkSettings": {}}

    async with running_driver() as (home, engine, driver):
        engine.containers, engine.networks = [listed("web")], {"": {}, "n": {}}
        monkeypatch.setattr(sandboxes, "_run_in_netns", answer)
        monkeypatch.setattr(engine, "inspect", answer)
        store, primaries = driver._network_controller.previous_addresses, []
        for _ in range(4):
            primaries.append(parse_ip_interface((await join(driver, pool=pool))[0]).ip)
            await trio.sleep(3)
            await store.load_stored_addresses()
            secondary = store.find_secondary_ips(row.addresses for row in home.containers.attachments())
            assert secondary == {primaries[0], *primaries[-1 - kept_count :]} - {primaries[-1]}
            await leave(driver)
        engine.locked = {"web"}
        assert (await join(driver, pool=pool))[0] == f"{primaries[-1]}/24", "a start on its own changes the IP"


async def test_a_network_can_turn_secondary_addresses_off(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async def answer(*_args: object, **_options: object) -> dict[str, object]:
        await trio.lowlevel.checkpoint()
        return {"Id": "c0ffee", "Name": "/web", "State": {"Pid": os.getpid()}, "NetworkSettings": {}}

    async with running_driver() as (home, engine, driver):
        engine.containers, engine.networks = (
            [listed("web")],
            {"": {}, "n": {"Options": {"secondary_addresses": "false"}}},
        )
        monkeypatch.setattr(sandboxes, "_run_in_netns", answer)
        monkeypatch.setattr(engine, "inspect", answer)
        await driver._ipam_driver.save_addresses_for_restart("web", [[parse_ip_interface("10.32.0.65/24")]])
        primary, _ = await join(driver)
        await trio.sleep(3)
        assert [*map(str, home.containers.attachments()[0].addresses)] == [primary] != ["10.32.0.65/24"]
        assert driver._network_controller.previous_addresses.list_previous_ips("web") == [
            parse_ip_interface(primary).ip
        ]
        refused = await call(
            driver,
            "NetworkDriver.CreateNetwork",
            NetworkID="m",
            Options={DRIVER_OPTIONS: {"secondary_addresses": "off"}},
        )
        assert "secondary_addresses=off should be true or false" in str(refused["Err"])


async def stop_together[T](
    engine: FakeEngine,
    driver: DockerDriver,
    last_bytes: dict[str, tuple[int, ...]],
    after_stop: Callable[[str], Awaitable[T]],
) -> list[T]:
    """Stop containers concurrently. Docker locks each one, and lists it as running until it has released its IPs."""
    states = dict.fromkeys(last_bytes, "running")
    engine.containers, engine.locked = [listed(name, state="running") for name in states], set(states)
    for name, numbers in last_bytes.items():
        ips = [[parse_ip_interface(f"10.32.0.{number}/24")] for number in numbers]
        await driver._ipam_driver.save_addresses_for_restart(name, ips)

    async def stop(name: str) -> T:
        for number in last_bytes[name]:
            await call(driver, "IpamDriver.ReleaseAddress", PoolID=POOL, Address=f"10.32.0.{number}")
        states[name] = "exited"
        engine.containers = [listed(other, state=state) for other, state in states.items()]
        return await after_stop(name)

    return await gather(stop, [*states])


async def test_containers_that_restart_together_keep_their_ips(autojump_clock: MockClock) -> None:
    async def start(_name: str) -> object:
        await trio.sleep(0.2)
        return (await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"]

    async with running_driver() as (_, engine, driver):
        addresses = await stop_together(engine, driver, {"a": (7,), "b": (5,), "c": (9,)}, start)
        assert addresses == ["10.32.0.7/24", "10.32.0.5/24", "10.32.0.9/24"]


async def test_forty_containers_keep_their_ips_however_long_they_wait(autojump_clock: MockClock) -> None:
    async def start(_name: str) -> object:
        await trio.sleep(1)
        return (await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"]

    last_bytes = {f"s{number}": (number,) for number in range(90, 50, -1)}
    async with running_driver() as (_, engine, driver):
        addresses = await stop_together(engine, driver, last_bytes, start)
        assert addresses == [f"10.32.0.{number}/24" for (number,) in last_bytes.values()]


async def test_the_requests_of_a_burst_share_the_inspections(autojump_clock: MockClock) -> None:
    names = [f"s{number}" for number in range(10)]
    async with running_driver() as (_, engine, driver):
        engine.containers, engine.locked = [*map(listed, names)], set(names)
        for number, name in enumerate(names, 50):
            await driver._ipam_driver.save_addresses_for_restart(name, [[parse_ip_interface(f"10.32.0.{number}/24")]])
        await call(driver, "IpamDriver.RequestAddress", PoolID=POOL)
        proved_at = trio.current_time()
        for _ in names[1:]:
            await call(driver, "IpamDriver.RequestAddress", PoolID=POOL)
        assert trio.current_time() == proved_at
        assert sorted(engine.inspected) == names


@pytest.mark.parametrize(
    ("hangs", "limit_s"), [(False, 0.2), (True, 3 * MAX_TURN_S + 0.2)], ids=["stop", "hanging start"]
)
async def test_a_container_that_does_not_start_again_delays_the_others_only_briefly(
    hangs: bool, limit_s: float, autojump_clock: MockClock
) -> None:
    async def finish(name: str) -> float:
        if not hangs:
            engine.locked.remove(name)
        return trio.current_time()

    async with running_driver() as (_, engine, driver):
        started_at = trio.current_time()
        stopped_at = await stop_together(
            engine, driver, {"a": (7, 8), "b": (5, 6), "c": (9, 10), "d": (11, 12)}, finish
        )
        assert max(stopped_at) - started_at < limit_s


async def test_a_full_pool_reclaims_temporary_ips_before_permanent_ips() -> None:
    async with running_driver() as (_, _, driver):
        store = driver._network_controller.previous_addresses
        permanent, temporary = map(parse_address, ("10.32.0.5", "10.32.0.6"))
        await store.reserve_ips(PERMANENT, "web", [permanent])
        await store.reserve_ips(ReservationKind.TEMPORARY, "web", [temporary])
        assert store.find_reclaimable_ip(parse_network(POOL), ()) == temporary
        assert store.find_reclaimable_ip(parse_network(POOL), [temporary]) == permanent


@pytest.mark.parametrize(
    ("kind", "table"),
    [
        (ReservationKind.PREFERRED, "router.preferred_addresses"),
        (ReservationKind.QUARANTINED, "router.quarantined_addresses"),
        (ReservationKind.TEMPORARY, "router.docker.temporary"),
        (ReservationKind.PERMANENT, "router.docker.last"),
    ],
)
async def test_a_reservation_has_the_row_of_earlier_releases(kind: ReservationKind, table: str) -> None:
    async with running_driver() as (home, _, driver):
        store = driver._network_controller.previous_addresses
        await store.reserve_ips(kind, "web", [parse_address("10.32.0.5")])
        assert await home.store.read(table) == {b"web": pack(["10.32.0.5"])}
        await store.load_stored_addresses()
        await store.reclaim_ips([parse_address("10.32.0.5")], kind)
        assert await home.store.read(table) == {}


async def test_dns_lists_an_inherited_ip_while_the_primary_ip_is_the_backend(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, _, driver):
        store = driver._network_controller.previous_addresses
        interface = [parse_ip_interface(f"10.32.0.{number}/12") for number in (5, 6, 7)]
        permanent, former, primary = (address.ip for address in interface)
        await store.reserve_ips(PERMANENT, "web", [permanent])
        await store.reserve_ips(ReservationKind.TEMPORARY, "web", [primary])
        assert store.find_unlisted_ips([interface]) == {permanent, former}
        await store.reserve_ips(ReservationKind.INHERITED, "web", [permanent])
        store.retain_previous_ips("web", 5)
        await store.release_previous_ips("web")
        assert store.find_unlisted_ips([interface]) == {former, primary}
        assert store.find_secondary_ips([interface]) == {permanent, former}
        await trio.sleep(5)
        await store.release_previous_ips("web")
        assert store.list_ips(PERMANENT, ReservationKind.INHERITED) == set()


@pytest.mark.parametrize(("previous", "reserved"), [((), "10.32.0.7"), (("10.32.0.5",), "10.32.0.5")])
async def test_a_restarted_router_reserves_the_ip_of_a_container_that_was_starting(
    previous: tuple[str, ...], reserved: str, autojump_clock: MockClock
) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        engine.containers = [listed("web", endpoint=ENDPOINT, state="created")]
        async with trio.open_nursery() as first_router:
            driver = made(home, engine)
            await first_router.start(driver.run)
            await driver._network_controller.previous_addresses.reserve_ips(
                PERMANENT, "web", tuple(map(parse_address, previous))
            )
            await join(driver, Address="10.32.0.7")
            first_router.cancel_scope.cancel()
        engine.containers = [listed("web", endpoint=ENDPOINT, state="running")]
        driver = made(home, engine)
        store = driver._network_controller.previous_addresses
        await store.load_stored_addresses()
        await nursery.start(driver.run)
        await trio.sleep(1)
        await store.load_stored_addresses()
        assert store.list_reservations(PERMANENT) == [Reservation(PERMANENT, "web", (parse_address(reserved),))]
        nursery.cancel_scope.cancel()


async def test_a_renamed_container_keeps_its_reserved_ip(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, engine, driver):
        await join(driver, Address="10.32.0.7")
        for hook, name in ((driver._cache.on_started, "web"), (driver._cache.on_renamed, "shop")):
            engine.containers = [listed(name, endpoint=ENDPOINT, state="running")]
            await hook(parse_container({"Id": "c0ffee"}))
            await trio.sleep(3)
            reserved = driver._network_controller.previous_addresses.list_reservations(PERMANENT)
            assert reserved == [Reservation(PERMANENT, name, (parse_address("10.32.0.7"),))]


async def test_a_new_container_gets_the_address_of_the_removed_container_of_its_name(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, engine, driver):
        await driver._ipam_driver.save_addresses_for_restart("web", [[parse_ip_interface("10.32.0.5/24")]])
        await trio.sleep(UNUSED_S)
        assert not driver._network_controller.previous_addresses.list_container_names()
        engine.containers, engine.locked = [listed("web", state="created")], {"web"}
        assert (await join(driver))[0] == "10.32.0.5/24"


async def test_a_dual_stack_container_outside_all_networks_can_be_recorded(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, engine, driver):
        engine.containers = [listed("web")]
        await driver._ipam_driver.save_addresses_for_restart(
            "web", [[parse_ip_interface("fd00:99::2/64"), parse_ip_interface("10.99.0.2/24")]]
        )
        assert "web" in driver._network_controller.previous_addresses.list_container_names()


async def test_a_static_ip_stays_reserved_for_its_container(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, engine, driver):
        engine.containers = [listed("proxy", fixed="10.32.0.2", state="created")]
        assert (await join(driver))[0] == "10.32.0.3/24"
        assert (await join(driver, OTHER, Address="10.32.0.2"))[0] == "10.32.0.2/24"


async def test_what_the_creator_of_a_network_keeps_goes_to_no_container_and_is_kept_on_each_host(
    autojump_clock: MockClock,
) -> None:
    async with running_driver() as (home, engine, driver):
        config = {"Subnet": "10.32.0.128/29", "AuxiliaryAddresses": {"printer": "10.32.0.134"}}
        engine.networks["n"] = {"Id": "n", "Name": "kept", "IPAM": {"Driver": "weave", "Config": [config]}}
        pool = (await call(driver, "IpamDriver.RequestPool", Pool="10.32.0.128/29"))["PoolID"]
        for address in ("10.32.0.134", "10.32.0.133"):
            response = await call(driver, "IpamDriver.RequestAddress", PoolID=pool, Address=address)
            assert response == {"Address": f"{address}/29"}
        assert set(home.service.owned()) == {"weave:expose"}
        await call(
            driver,
            "NetworkDriver.CreateNetwork",
            NetworkID="n",
            IPv4Data=[{"AddressSpace": "weave", "Pool": "10.32.0.128/29"}],
        )
        assert (await join(driver, pool=str(pool)))[0] == "10.32.0.132/29"
        assert (await join(driver, OTHER, pool=str(pool), Address="10.32.0.129"))[0] == "10.32.0.129/29"
        assert len(home.service.owned()) == 3


async def test_a_resync_keeps_the_reserved_addresses_of_a_network_that_docker_is_creating(
    autojump_clock: MockClock,
) -> None:
    async with running_driver() as (_, _, driver):
        pool = (await call(driver, "IpamDriver.RequestPool", Pool="10.32.0.128/29"))["PoolID"]
        await call(driver, "IpamDriver.RequestAddress", PoolID=pool, Address="10.32.0.134")
        await trio.sleep(UNUSED_S)
        assert [str(address) for address in driver._ipam_driver.auxiliary_addresses] == ["10.32.0.134"]


async def test_addresses_come_from_the_part_of_the_subnet_that_docker_was_given(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, _, driver):
        pool = await call(driver, "IpamDriver.RequestPool", Pool=POOL, SubPool="10.32.0.128/25")
        assert (await join(driver, pool=str(pool["PoolID"])))[0] == "10.32.0.129/24"


async def test_a_network_of_weave_net_keeps_its_pool_id(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, _, driver):
        assert (await join(driver, pool="weave-10.32.0.0/24-10.32.0.128/25"))[0] == "10.32.0.129/24"


async def test_a_container_in_several_networks_gets_an_address_without_the_common_subnet(
    autojump_clock: MockClock,
) -> None:
    async with running_driver() as (home, engine, driver):
        engine.containers = [listed("app", networks=2, state="created")]
        engine.locked = {"app"}
        assert (await join(driver))[0] == "10.32.0.2/32"
        [attachment] = home.containers.attachments()
        assert [str(address) for address in attachment.addresses] == ["10.32.0.2/24"]


async def test_a_container_that_starts_before_docker_answers_gets_its_id_and_last_address_later(
    autojump_clock: MockClock,
) -> None:
    async with running_driver() as (home, engine, driver):
        engine.is_silent = True
        address, joined = await join(driver)
        assert "Err" not in joined  # type: ignore[operator]
        assert home.containers.attachments()[0].container.startswith(PROVISIONAL)
        engine.containers = [listed("web", endpoint=ENDPOINT, state="running")]
        engine.is_silent = False
        await trio.sleep(30)
        [attachment] = home.containers.attachments()
        assert attachment.container == "id-of-web"
        assert [str(item) for item in attachment.addresses] == [address]
        assert home.service.owned()["id-of-web/ethwe0"] == list(attachment.addresses)
        await leave(driver)
        assert home.containers.attachments() == []


async def test_a_router_without_an_ipam_range_keeps_resyncing(autojump_clock: MockClock) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        without_range = AddressManager(None, home.kernel, [], RemoteConflictChecker(list))  # type: ignore[arg-type]
        await nursery.start(made(replace(home, address_manager=without_range), FakeEngine(), ranges=()).run)
        await trio.sleep(2 * UNUSED_S)
        [reconciler] = [item for item in running_reconcilers() if item.name == "docker"]
        assert (reconciler.reconcile_count > 1, reconciler.failure_count) == (True, 0)
        nursery.cancel_scope.cancel()


async def test_containers_that_start_at_boot_are_deferred_and_then_get_their_previous_addresses(
    autojump_clock: MockClock,
) -> None:
    async with running_driver() as (_, engine, driver):
        addresses = driver._ipam_driver
        for name, address in (("web", "10.32.0.5/24"), ("db", "10.32.0.6/24")):
            await addresses.save_addresses_for_restart(name, [[parse_ip_interface(address)]])
        engine.containers, engine.is_silent = [listed("web"), listed("db")], True
        driver._daemon.is_serving_api = lambda: not engine.is_silent
        assert DEFERRED in str((await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Err"])
        assert "Err" not in await call(driver, "IpamDriver.RequestAddress", PoolID=POOL, Address="10.32.0.9")
        engine.is_silent = False
        await trio.sleep(5)
        addresses.set_starting_container_name("db")
        assert (await join(driver))[0] == "10.32.0.6/24"


@pytest.mark.parametrize("is_started_by_weave", [False, True])
async def test_a_crash_loop_does_not_get_the_ip_of_a_container_that_starts_beside_it(
    is_started_by_weave: bool, autojump_clock: MockClock
) -> None:
    async with running_driver() as (_, engine, driver):
        await driver._ipam_driver.save_addresses_for_restart("db", [[parse_ip_interface("10.32.0.5/24")]])
        engine.containers, engine.locked = [listed("db"), listed("app", state="restarting")], {"db", "app"}
        driver._ipam_driver.set_starting_container_name("db" if is_started_by_weave else "")
        assert (await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"] != "10.32.0.5/24"
        engine.locked = {"db"}
        await trio.sleep(1)
        assert (await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"] == "10.32.0.5/24"


async def test_join_refuses_the_ip_of_another_container(autojump_clock: MockClock) -> None:
    async with running_driver() as (home, engine, driver):
        await driver._ipam_driver.save_addresses_for_restart("db", [[parse_ip_interface("10.32.0.5/24")]])
        engine.containers, engine.locked = [listed("db"), listed("web", state="running")], {"db"}
        assert "10.32.0.5 is reserved for db" in str((await join(driver))[1])
        await call(driver, "IpamDriver.ReleaseAddress", PoolID=POOL, Address="10.32.0.5")
        assert home.containers.attachments() == []
        assert (await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"] == "10.32.0.5/24"


async def test_a_container_that_crashes_at_once_has_a_reserved_ip(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, engine, driver):
        engine.containers = [listed("web", state="restarting")]
        address, _ = await join(driver)
        await leave(driver)
        await trio.sleep(5)
        reserved = driver._network_controller.previous_addresses.list_previous_ips("web")
        assert reserved == [parse_ip_interface(address).ip]


async def test_all_containers_of_a_full_pool_restart_together(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, engine, driver):
        engine.containers = [listed(name) for name in "abcd"]
        for last, name in enumerate("abcd", 65):
            await driver._ipam_driver.save_addresses_for_restart(name, [[parse_ip_interface(f"10.32.0.{last}/24")]])
        request = partial(call, driver, "IpamDriver.RequestAddress", PoolID="10.32.0.64/29")
        responses = await gather(lambda _: request(), range(6))
        assert len({response["Address"] for response in responses}) == 6


async def test_a_full_pool_reclaims_a_secondary_address_but_no_static_ip(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async def answer(*_args: object, **_options: object) -> dict[str, object]:
        await trio.lowlevel.checkpoint()
        return {"Id": "c0ffee", "Name": "/web", "State": {"Pid": os.getpid()}, "NetworkSettings": {}}

    async with running_driver() as (home, engine, driver):
        engine.containers, engine.networks = [listed("web"), listed("db", fixed="10.32.0.70")], {"": {}, "n": {}}
        monkeypatch.setattr(sandboxes, "_run_in_netns", answer)
        monkeypatch.setattr(engine, "inspect", answer)
        await driver._ipam_driver.save_addresses_for_restart("web", [[parse_ip_interface("10.32.0.65/24")]])
        pool = f"{POOL} 10.32.0.64/29"
        primary, _ = await join(driver, pool=pool)
        await trio.sleep(3)
        assert len(home.containers.attachments()[0].addresses) == 2
        responses = [await call(driver, "IpamDriver.RequestAddress", PoolID=pool) for _ in range(5)]
        assert [response.get("Address") for response in responses[3:]] == ["10.32.0.65/24", None]
        assert [*map(str, home.containers.attachments()[0].addresses)] == [primary]


async def test_an_inherited_mark_that_an_earlier_release_has_left_is_deleted(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, _, driver):
        store = driver._network_controller.previous_addresses
        await store.reserve_ips(ReservationKind.INHERITED, "removed", [parse_address("10.32.0.5")])
        await trio.sleep(UNUSED_S)
        assert store.list_reservations(ReservationKind.INHERITED) == []


async def test_a_guess_ends_with_the_allocation_of_a_container_that_never_joins(autojump_clock: MockClock) -> None:
    async with running_driver() as (_, engine, driver):
        await driver._ipam_driver.save_addresses_for_restart("db", [[parse_ip_interface("10.32.0.5/24")]])
        engine.containers, engine.locked = [listed("db")], {"db"}
        assert (await call(driver, "IpamDriver.RequestAddress", PoolID=POOL))["Address"] == "10.32.0.5/24"
        engine.containers, engine.locked = [listed("web")], set()
        await trio.sleep(2 * UNUSED_S)
        assert "Err" not in (await join(driver, Address="10.32.0.5"))[1]  # type: ignore[operator]
