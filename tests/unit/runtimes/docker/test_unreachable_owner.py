"""A container needs an IP from the upper half of the range, which belongs to the unreachable host h2."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from ipaddress import ip_network

import pytest
import trio
from trio.testing import MockClock

from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.host import FakeHost, fake_host
from tests.unit.controllers.networks.host import build_networks
from tests.unit.runtimes.docker.driver_host import FakeEngine, call, made
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import BROKEN
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.registry import NetworkEntry
from weave.model.names import PeerName
from weave.runtimes.docker.driver.network import DockerDriver

H2 = PeerName("02:00:00:00:00:02")
REMOTE_SUBNET = "10.32.0.192/28"


@dataclass(frozen=True)
class Host:
    home: FakeHost
    networks: NetworkController
    driver: DockerDriver

    async def request_address(self, subnet: str = REMOTE_SUBNET, **options: str) -> str:
        """Request an IP as Docker does; return the driver's error."""
        return str((await call(self.driver, "IpamDriver.RequestAddress", PoolID=subnet, **options)).get("Err", ""))

    def warnings(self) -> list[Finding]:
        return list(self.networks.component.warnings())


@asynccontextmanager
async def host_without_h2() -> AsyncIterator[Host]:
    async with fake_host(absent_peers=[H2]) as home:
        home.service.peers_changed(frozenset(), {H2: "h2"})
        networks = build_networks(home)
        await networks.registry.put("n", NetworkEntry("shop", (ip_network(REMOTE_SUBNET),)))
        yield Host(home, networks, made(home, FakeEngine(), networks=networks))


@pytest.mark.parametrize(
    ("options", "addresses"), [({}, f"an IP in {REMOTE_SUBNET}"), ({"Address": "10.32.0.200"}, "10.32.0.200")]
)
async def test_the_error_and_the_check_name_the_owner(
    options: dict[str, str], addresses: str, autojump_clock: MockClock
) -> None:
    async with host_without_h2() as host:
        assert not host.warnings()
        error = await host.request_address(**options)
        assert f"cannot get {addresses}, because" in error
        assert error.endswith("`weave rmpeer h2`")
        assert_replayed("subnet-owners-unreachable", BROKEN, host.warnings())


async def test_the_finding_ends_when_the_owner_returns(autojump_clock: MockClock) -> None:
    async with host_without_h2() as host:
        await host.request_address()
        assert not await host.request_address("10.32.0.64/28")
        assert host.warnings()
        host.home.service.peers_changed(frozenset([H2]), {H2: "h2"})
        assert not host.warnings()


async def test_the_finding_ends_when_the_network_is_removed(autojump_clock: MockClock) -> None:
    async with host_without_h2() as host:
        await host.request_address()
        await host.networks.registry.remove("n")
        assert not host.warnings()


async def test_a_waiting_request_succeeds_after_rmpeer(autojump_clock: MockClock) -> None:
    async with host_without_h2() as host, trio.open_nursery() as nursery:
        nursery.start_soon(host.home.service.take_over_ranges, H2)
        assert not await host.request_address()


async def test_a_full_subnet_is_not_blamed_on_the_unreachable_host(autojump_clock: MockClock) -> None:
    async with host_without_h2() as host:
        errors = [await host.request_address("10.32.0.64/30") for _ in range(3)]
        assert errors[:2] == ["", ""]
        assert "timed out" in errors[2]
