"""Endpoint announcements are debounced and carry the latest state; invalid entries are refused immediately."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import cast

import pytest
import trio
import trio.testing
from trio.testing import MockClock

from weave.controllers.containers.gossip.endpoint_publisher import DEBOUNCE_S, EndpointPublisher
from weave.controllers.containers.gossip.endpoints import CHANNEL, decode_endpoint, mac_to_key
from weave.errors import LocalError
from weave.mesh.service import MeshService
from weave.model.addresses import parse_ip_interface
from weave.model.names import parse_peer_name
from weave.net.model import Endpoint

ME = parse_peer_name("7a:00:00:00:00:01")
MAC, OTHER = "02:00:00:00:00:01", "02:00:00:00:00:02"


class Mesh:
    """Takes what is published; refuses one MAC."""

    def __init__(self) -> None:
        self.published: list[tuple[bytes, bytes | None]] = []
        self.refused = b""

    def check_publishable(self, channel: str, key: bytes, _value: bytes | None) -> None:
        assert channel == CHANNEL
        if key == self.refused:
            raise LocalError("no room")

    def publish(self, channel: str, key: bytes, value: bytes | None) -> None:
        self.check_publishable(channel, key, value)
        self.published.append((key, value))


@asynccontextmanager
async def announcing(on_changed=lambda: None) -> AsyncIterator[tuple[EndpointPublisher, Mesh]]:
    mesh = Mesh()
    endpoint_publisher = EndpointPublisher(cast(MeshService, mesh), ME, on_changed)
    async with trio.open_nursery() as nursery:
        await nursery.start(endpoint_publisher.reconciler.run)
        yield endpoint_publisher, mesh
        nursery.cancel_scope.cancel()


def endpoint(mac: str, *addresses: str) -> Endpoint:
    return Endpoint(
        mac=mac, addresses=tuple(map(parse_ip_interface, addresses)), peer=ME, container="c1", interface="eth0"
    )


async def test_simultaneous_changes_are_debounced_into_one_announcement(autojump_clock: MockClock) -> None:
    changes: list[int] = []
    async with announcing(lambda: changes.append(len(mesh.published))) as (endpoint_publisher, mesh):
        endpoint_publisher.announce(endpoint(MAC, "10.32.0.1/12"))
        endpoint_publisher.announce(endpoint(OTHER, "10.32.0.2/12"))
        assert not mesh.published
        await trio.sleep(2 * DEBOUNCE_S)
        assert [key for key, _ in mesh.published] == [mac_to_key(MAC), mac_to_key(OTHER)]
        assert changes == [2]


async def test_a_label_is_known_until_its_last_endpoint_loses_it(autojump_clock: MockClock) -> None:
    async with announcing() as (endpoint_publisher, _mesh):
        for mac, value in ((MAC, "a"), (MAC, "b"), (OTHER, "a")):
            endpoint_publisher.announce(replace(endpoint(mac, "10.32.0.1/12"), labels={"app": value}))
        endpoint_publisher.withdraw(OTHER, "c1", "eth0")
        assert endpoint_publisher.has_endpoint_with_label("app")
        endpoint_publisher.announce(endpoint(MAC, "10.32.0.1/12"))
        assert not endpoint_publisher.has_endpoint_with_label("app")


async def test_the_latest_state_is_announced(autojump_clock: MockClock) -> None:
    async with announcing() as (endpoint_publisher, mesh):
        endpoint_publisher.announce(endpoint(MAC, "10.32.0.1/12"))
        endpoint_publisher.announce(endpoint(MAC, "10.32.0.1/12", "10.32.0.9/12"))
        endpoint_publisher.announce(endpoint(OTHER, "10.32.0.2/12"))
        endpoint_publisher.withdraw(OTHER, "c1", "eth0")
        await trio.sleep(2 * DEBOUNCE_S)
        published = dict(mesh.published)
        value = published[mac_to_key(MAC)]
        assert value is not None
        assert len(decode_endpoint(ME, mac_to_key(MAC), value).addresses) == 2
        assert published[mac_to_key(OTHER)] is None


async def test_unchanged_state_is_not_announced_again(autojump_clock: MockClock) -> None:
    async with announcing() as (endpoint_publisher, mesh):
        for _ in range(3):
            endpoint_publisher.announce(endpoint(MAC, "10.32.0.1/12"))
            await trio.sleep(2 * DEBOUNCE_S)
        endpoint_publisher.withdraw(OTHER, "c1", "eth0")
        await trio.sleep(2 * DEBOUNCE_S)
        assert len(mesh.published) == 1


async def test_an_entry_that_peers_would_reject_is_refused_immediately(autojump_clock: MockClock) -> None:
    async with announcing() as (endpoint_publisher, mesh):
        mesh.refused = mac_to_key(MAC)
        with pytest.raises(LocalError, match="no room"):
            endpoint_publisher.check_publishable(endpoint(MAC, "10.32.0.1/12"))
        assert endpoint_publisher.local_endpoints() == []
        await trio.sleep(2 * DEBOUNCE_S)
        assert not mesh.published


async def test_a_failed_announcement_does_not_block_the_others(autojump_clock: MockClock) -> None:
    async with announcing() as (endpoint_publisher, mesh):
        endpoint_publisher.announce(endpoint(MAC, "10.32.0.1/12"))
        endpoint_publisher.announce(endpoint(OTHER, "10.32.0.2/12"))
        mesh.refused = mac_to_key(MAC)
        await trio.sleep(2 * DEBOUNCE_S)
        assert [key for key, _ in mesh.published] == [mac_to_key(OTHER)]


async def test_an_endpoint_is_not_withdrawn_for_another_with_its_mac(autojump_clock: MockClock) -> None:
    async with announcing() as (endpoint_publisher, _mesh):
        endpoint_publisher.announce(endpoint(MAC, "10.32.0.1/12"))
        endpoint_publisher.withdraw(MAC, "c2", "eth0")
        assert [item.mac for item in endpoint_publisher.local_endpoints()] == [MAC]
