"""An IP with two users is taken from the user that got it by mistake, or else reported."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import ip_interface
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.unit.codes.assertions import assert_replayed
from tests.unit.controllers.host import fake_host, spec
from weave.api.address_request import DEFAULT_REQUEST
from weave.api.diagnosis.severity import BROKEN
from weave.controllers.component import start_component_tasks
from weave.controllers.containers.gossip.endpoints import encode_endpoint
from weave.controllers.containers.gossip.remote_endpoints import (
    PSEUDO_PEER,
    GossipedAddressTracker,
    RemoteConflictChecker,
    ServiceIps,
)
from weave.controllers.containers.ips.address_claims import AddressClaimController
from weave.mesh.gossip.entries import ChannelChange
from weave.model.names import PeerName
from weave.net.model import Endpoint

SHOP = "weave:service/shop"


@asynccontextmanager
async def host_with_claims() -> AsyncIterator[tuple[Any, AddressClaimController]]:
    async with fake_host() as host, trio.open_nursery() as nursery:
        ipam = host.address_manager.ipam
        claims = AddressClaimController(
            store=host.store,
            allocators=ipam.cores,
            address_manager=host.address_manager,
            containers=host.containers,
            exposure=host.exposure,
            remote_endpoints=RemoteConflictChecker(list),
            gossiped=GossipedAddressTracker(ipam.set_remotely_used_addresses),
        )
        await start_component_tasks(nursery, [claims.component])
        yield host, claims
        nursery.cancel_scope.cancel()


async def receive_service(claims: AddressClaimController, owner_id: str, address: Any, *, is_own: bool = True) -> None:
    claims.set_service_ips([ServiceIps(owner_id, frozenset({address.ip}), is_own)])
    await trio.sleep(1)


@pytest.mark.parametrize("owner_id", [SHOP, "weave:import/prod/shop"])
async def test_a_container_loses_the_ip_of_a_forgotten_service(owner_id: str, autojump_clock: object) -> None:
    async with host_with_claims() as (host, claims):
        [address] = (await host.containers.attach(spec("blue"))).addresses
        await receive_service(claims, owner_id, address)
        assert_replayed("address-lost", BROKEN, claims.component.warnings())
        assert address not in (await host.containers.attach(spec("blue"))).addresses
        assert not list(claims.component.warnings())


async def test_an_ip_is_removed_in_the_recorded_namespace(tmp_path: Path, autojump_clock: object) -> None:
    namespaces = []

    async def remove_addresses(_container: str, _interface: str, netns: Path | None, _addresses: object) -> None:
        namespaces.append(netns)

    async with host_with_claims() as (host, claims):
        [address] = (await host.containers.attach(replace(spec("via:nas"), netns=tmp_path))).addresses
        host.kernel.remove_addresses = remove_addresses
        await receive_service(claims, SHOP, address)
        assert namespaces == [tmp_path]


async def test_a_gateway_gets_another_ip(autojump_clock: object) -> None:
    async with host_with_claims() as (host, claims):
        address = await host.address_manager.ensure_bridge_ip()
        await receive_service(claims, SHOP, address)
        assert host.address_manager.bridge_ip not in (None, address)
        assert not list(claims.component.warnings())


async def test_the_service_of_a_joining_host_takes_no_ip_from_a_container(autojump_clock: object) -> None:
    async with host_with_claims() as (host, claims):
        [address] = (await host.containers.attach(spec("blue"))).addresses
        await receive_service(claims, SHOP, address, is_own=False)
        assert host.containers.attachments()[0].addresses == (address,)
        assert_replayed("address-duplicate", BROKEN, claims.component.warnings())


async def test_two_services_with_one_ip_are_reported_until_one_is_removed(autojump_clock: object) -> None:
    async with host_with_claims() as (host, claims):
        address = await host.address_manager.allocate(SHOP, DEFAULT_REQUEST)
        for owner_id in (SHOP, "weave:service/blog"):
            await receive_service(claims, owner_id, address)
        assert [SHOP in finding.text for finding in claims.component.warnings()] == [True]
        claims.set_service_ips([ServiceIps(SHOP, frozenset())])
        assert not list(claims.component.warnings())


def test_a_service_ip_stays_reserved_after_an_endpoint_has_released_it() -> None:
    address, reserved = ip_interface("10.32.0.9/12"), dict[Any, Any]()
    gossiped = GossipedAddressTracker(reserved.update)
    gossiped.set_service_ips([ServiceIps(SHOP, frozenset({address.ip}))])
    key, announcement = encode_endpoint(Endpoint("02:00:00:00:00:09", (address,), "web", "eth0", None))
    for value in (announcement, None):
        gossiped.apply_endpoint_gossip([ChannelChange(PeerName("02:00:00:00:00:02"), key, value)])
    assert reserved == {address.ip: {PSEUDO_PEER}}
