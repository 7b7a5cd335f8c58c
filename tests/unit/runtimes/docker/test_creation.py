"""Which subnet a new network of Docker gets, and how one of Docker's own making is created again."""

from ipaddress import ip_network
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.unit.controllers.host import RANGE, FakeMesh, fake_host
from tests.unit.controllers.networks.host import build_networks
from tests.unit.controllers.networks.test_registry import OTHERS, entry
from tests.unit.runtimes.docker.driver_host import FakeEngine, call, made
from weave.controllers.networks.registry import NETWORKS, TABLE
from weave.controllers.networks.subnet_allocator import SubnetAllocator
from weave.controllers.networks.subnets import choose_subnet
from weave.mesh.gossip.entries import ChannelChange
from weave.runtimes.docker.driver.aliases import DRIVER
from weave.runtimes.docker.driver.creation import AUTOMATIC_SUBNETS_LABEL
from weave.runtimes.docker.driver.network import DockerDriver

COMPOSE = {"com.docker.compose.network": "front"}
AUTOMATIC = {"Subnet": "172.19.0.0/16", "Gateway": "172.19.0.1"}
UNCHOSEN = {"Subnet": "0.0.0.0/0", "Gateway": "0.0.0.0"}
"""What Docker shows where our address driver was named, and no subnet."""
OWN = str(choose_subnet("shop", RANGE, [], []))
CHOSEN = {"Subnet": "10.32.0.64/28", "IPRange": "10.32.0.72/29"}


@pytest.mark.parametrize(
    ("network", "expected"),
    [
        ({}, [{"Subnet": OWN}]),
        ({"Name": "weave"}, [{"Subnet": str(RANGE)}]),
        ({"Internal": True}, [{"Subnet": OWN}]),
        ({"Labels": COMPOSE}, [{"Subnet": OWN}]),
        ({"Labels": COMPOSE, "Options": {"subnet": "common"}}, [{"Subnet": str(RANGE)}]),
        ({"Options": {"subnet": "own"}}, [{"Subnet": OWN}]),
        ({"Labels": COMPOSE, "IPAM": {"Driver": "default", "Config": [CHOSEN]}}, [CHOSEN]),
        ({"IPAM": {"Driver": "default", "Config": [{"Subnet": "172.19.0.0/24"}]}}, None),
        ({"IPAM": {"Driver": "weave", "Config": [CHOSEN]}, "Internal": True}, None),
        ({"IPAM": {"Driver": "weave", "Config": [UNCHOSEN]}}, [{"Subnet": OWN}]),
        ({"IPAM": {"Driver": "weave", "Config": [UNCHOSEN]}, "Options": {"subnet": "common"}}, None),
        ({"IPAM": {"Driver": "weave", "Config": [UNCHOSEN]}, "Internal": True}, [{"Subnet": OWN}]),
    ],
)
async def test_a_network_gets_the_subnet_that_it_should_have(
    network: dict[str, object], expected: list[dict[str, str]] | None, autojump_clock: MockClock
) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        driver = made(home, engine)
        await nursery.start(driver.run)
        engine.networks["n"] = {
            "Id": "n",
            "Name": "shop",
            "Driver": "weave",
            "IPAM": {"Driver": "default", "Config": [AUTOMATIC]},
            **network,
        }
        assert "Err" not in await call(driver, "NetworkDriver.CreateNetwork", NetworkID="n")
        await trio.sleep(5)
        created: list[Any] = engine.created
        assert [body["IPAM"]["Config"] for body in created[:1]] == ([] if expected is None else [expected])
        is_marked = any(AUTOMATIC_SUBNETS_LABEL in body.get("Labels", {}) for body in created[:1])
        assert is_marked == (expected == [{"Subnet": OWN}])
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("network", "kept"),
    [
        ({"Driver": "weavemesh"}, "weave"),
        (
            {"Driver": "weaveworks/net-plugin", "Internal": True, "IPAM": {"Driver": "weaveworks/net-plugin"}},
            "weaveworks/net-plugin",
        ),
    ],
)
async def test_a_network_keeps_the_name_of_its_driver(
    network: dict[str, object], kept: str, autojump_clock: MockClock
) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        driver = made(home, engine)
        await nursery.start(driver.run)
        engine.networks["n"] = {
            "Id": "n",
            "Name": "shop",
            "IPAM": {"Driver": "default", "Config": [AUTOMATIC]},
            **network,
        }
        await call(driver, "NetworkDriver.CreateNetwork", NetworkID="n")
        await trio.sleep(5)
        created: list[Any] = engine.created
        assert [(body["Driver"], body["IPAM"]["Driver"]) for body in created[:1]] == [(network["Driver"], kept)]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(
    ("pools", "subnet", "is_refused"),
    [
        ([], "172.19.0.0/16", False),
        ([], "192.168.32.0/20", False),
        ([], "10.32.0.64/28", False),
        ([], "172.19.4.0/24", True),
        ([], "192.168.4.0/24", True),
        ([{"Base": "10.200.0.0/16", "Size": 24}], "10.200.7.0/24", False),
        ([{"Base": "10.200.0.0/16", "Size": 24}], "172.19.0.0/16", True),
        ([{"Base": "172.17.0.0/12", "Size": 24}], "172.16.1.0/24", False),
    ],
)
async def test_a_foreign_subnet_that_docker_cannot_have_chosen_is_refused(
    pools: list[object], subnet: str, is_refused: bool, autojump_clock: MockClock
) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        engine.info = {"DefaultAddressPools": pools}
        driver = made(home, engine)
        await nursery.start(driver.run)
        response = await call(
            driver,
            "NetworkDriver.CreateNetwork",
            NetworkID="n",
            IPv4Data=[{"AddressSpace": "LocalDefault", "Pool": subnet}],
        )
        assert ("is not part of weave's range" in str(response.get("Err"))) == is_refused
        nursery.cancel_scope.cancel()


class CallingEngine(FakeEngine):
    """Docker that asks the driver when it creates a network again, and lists that network only afterwards."""

    driver: DockerDriver

    async def call(
        self, method: str, *segments: str, query: object = None, body: Any = None, deadline_s: float = 5.0
    ) -> object:
        if segments == ("networks", "create"):
            [pool] = body["IPAM"]["Config"]
            await call(
                self.driver,
                "NetworkDriver.CreateNetwork",
                NetworkID="again",
                IPv4Data=[{"AddressSpace": DRIVER, "Pool": pool["Subnet"]}],
            )
            self.networks = {"again": {**body, "Id": "again"}}
        return await super().call(method, *segments, query=query, body=body, deadline_s=deadline_s)


async def test_other_hosts_receive_a_subnet_and_its_network_name_together(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    """A host that creates the same network at this moment would take a subnet without a name for another network's."""
    published: list[tuple[str, list[str]]] = []

    def publish(_mesh: FakeMesh, _channel: str, _key: bytes, value: bytes | None) -> None:
        network = NETWORKS.decode(value or b"")
        published.append((network.name, [str(subnet) for subnet in network.subnets]))

    async def scenario() -> None:
        async with fake_host() as home, trio.open_nursery() as nursery:
            engine = CallingEngine()
            engine.driver = made(home, engine)
            await nursery.start(engine.driver.run)
            engine.networks["n"] = {
                "Id": "n",
                "Name": "shop",
                "Driver": "weave",
                "Labels": COMPOSE,
                "IPAM": {"Driver": "default", "Config": [AUTOMATIC]},
            }
            await call(engine.driver, "NetworkDriver.CreateNetwork", NetworkID="n")
            await trio.sleep(5)
            nursery.cancel_scope.cancel()

    monkeypatch.setattr(FakeMesh, "publish", publish)
    await scenario()
    assert published
    assert all(entry == ("shop", [OWN]) for entry in published)


class SlowDeletionEngine(CallingEngine):
    """Docker that needs a second to complete a deletion after it has unlisted the network."""

    async def call(
        self, method: str, *segments: str, query: object = None, body: Any = None, deadline_s: float = 5.0
    ) -> object:
        if method == "DELETE":
            del self.networks[segments[1]]
            await call(self.driver, "NetworkDriver.DeleteNetwork", NetworkID=segments[1])
            return await trio.sleep(1)
        return await super().call(method, *segments, query=query, body=body, deadline_s=deadline_s)


async def test_a_recreation_waits_for_neither_the_disk_nor_the_deletion_and_delays_the_next_network(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = SlowDeletionEngine()
        engine.driver = made(home, engine)
        await nursery.start(engine.driver.run)
        await trio.sleep(5)
        commit = home.store.commit

        async def commit_slowly(changes: Any) -> None:
            await trio.sleep(2)
            await commit(changes)

        monkeypatch.setattr(home.store, "commit", commit_slowly)
        engine.networks["n"] = {"Id": "n", "Name": "shop", "Labels": COMPOSE, "IPAM": {"Config": [AUTOMATIC]}}
        await call(engine.driver, "NetworkDriver.CreateNetwork", NetworkID="n")
        started_at = trio.current_time()
        await trio.sleep(0.01)
        assert list(engine.networks) == ["again"]
        await call(engine.driver, "NetworkDriver.CreateNetwork", NetworkID="next")
        assert trio.current_time() - started_at == pytest.approx(1, abs=0.1)
        await trio.sleep(3)
        assert b"again" in await home.store.read(TABLE)
        nursery.cancel_scope.cancel()


async def test_a_network_made_by_hand_joins_the_one_of_its_name(autojump_clock: MockClock) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        driver = made(home, engine)
        await nursery.start(driver.run)
        for identity, addresses in (
            ("there", {"Driver": "weave", "Config": [CHOSEN]}),
            ("here", {"Driver": "default", "Config": [AUTOMATIC]}),
        ):
            engine.networks[identity] = {"Id": identity, "Name": "shop", "Driver": "weave", "IPAM": addresses}
            await call(driver, "NetworkDriver.CreateNetwork", NetworkID=identity)
            await trio.sleep(5)
        created: list[Any] = engine.created
        assert [body["IPAM"]["Config"] for body in created] == [[{"Subnet": CHOSEN["Subnet"]}]]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("owned", ["10.32.0.0/25", "10.32.0.128/25"])
async def test_a_new_network_gets_a_subnet_that_a_reachable_host_owns(
    owned: str, monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock
) -> None:
    space = ip_network(owned)
    monkeypatch.setattr(SubnetAllocator, "ranges_of_reachable_hosts", lambda *_: [(int(space[0]), int(space[-1]) + 1)])
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine = FakeEngine()
        driver = made(home, engine)
        await nursery.start(driver.run)
        engine.networks["n"] = {"Id": "n", "Name": "shop", "Labels": COMPOSE, "IPAM": {"Config": [AUTOMATIC]}}
        await call(driver, "NetworkDriver.CreateNetwork", NetworkID="n")
        await trio.sleep(5)
        created: list[Any] = engine.created
        assert space.overlaps(ip_network(created[0]["IPAM"]["Config"][0]["Subnet"]))
        nursery.cancel_scope.cancel()


SUBNET = ip_network("10.32.0.64/28")


async def create_with_subnet(driver: DockerDriver, engine: FakeEngine, ipam_driver: str = DRIVER) -> str:
    """Create the network `shop` with `SUBNET`; return the driver's error."""
    pools = [{"AddressSpace": ipam_driver, "Pool": str(SUBNET)}]
    response = await call(driver, "NetworkDriver.CreateNetwork", NetworkID="n", IPv4Data=pools)
    ipam = {"Driver": ipam_driver, "Config": [{"Subnet": str(SUBNET)}]}
    engine.networks["n"] = {"Id": "n", "Name": "shop", "IPAM": ipam}
    return str(response.get("Err", ""))


async def create_endpoint(driver: DockerDriver) -> str:
    """Create an endpoint in `SUBNET`; return the driver's error."""
    response = await call(driver, "NetworkDriver.CreateEndpoint", NetworkID="n", Interface={"Address": "10.32.0.66/28"})
    return str(response.get("Err", ""))


@pytest.mark.parametrize("ipam_driver", ["default", DRIVER])
@pytest.mark.parametrize("delay_s", [0, 300])
async def test_no_container_joins_a_network_with_the_subnet_of_another_network(
    ipam_driver: str, delay_s: float, autojump_clock: MockClock
) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine, networks = FakeEngine(), build_networks(home)
        driver = made(home, engine, networks=networks)
        await nursery.start(driver.run)
        networks.registry.apply_network_gossip([entry(OTHERS[0], "blog", SUBNET)])
        assert not await create_with_subnet(driver, engine, ipam_driver)
        await trio.sleep(delay_s)
        assert "belongs to the network blog" in await create_endpoint(driver)
        await trio.sleep(5)
        assert (engine.created, networks.registry.find_overlapping_networks(SUBNET)) == ([], [("blog", SUBNET)])
        networks.registry.apply_network_gossip([ChannelChange(OTHERS[0], b"id", None)])
        assert not await create_endpoint(driver)
        assert networks.registry.find_overlapping_networks(SUBNET) == [("shop", SUBNET)]
        nursery.cancel_scope.cancel()


async def test_a_network_keeps_its_subnet_if_a_conflict_arises_later(autojump_clock: MockClock) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine, networks = FakeEngine(), build_networks(home)
        driver = made(home, engine, networks=networks)
        await nursery.start(driver.run)
        await create_with_subnet(driver, engine)
        await trio.sleep(5)
        networks.registry.apply_network_gossip([entry(OTHERS[0], "blog", SUBNET)])
        await trio.sleep(300)
        assert not await create_endpoint(driver)
        assert [finding.code for finding in networks.subnet_allocator.subnet_overlap_findings()] == [
            "network-subnets-overlap"
        ]
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("owner", "is_refused"), [("shop", False), (f"shop@{OTHERS[0]}", True)])
async def test_the_subnet_of_a_host_scoped_network_is_refused_at_creation(
    owner: str, is_refused: bool, autojump_clock: MockClock
) -> None:
    async with fake_host() as home, trio.open_nursery() as nursery:
        engine, networks = FakeEngine(), build_networks(home)
        driver = made(home, engine, networks=networks)
        await nursery.start(driver.run)
        networks.registry.apply_network_gossip([entry(OTHERS[0], owner, SUBNET)])
        assert ("overlaps the subnet" in await create_with_subnet(driver, engine)) == is_refused
        nursery.cancel_scope.cancel()
