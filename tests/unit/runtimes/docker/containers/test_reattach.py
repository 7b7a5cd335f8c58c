"""A container that was attached with `weave attach` is reattached after each restart."""

from dataclasses import replace
from ipaddress import ip_interface
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from tests.unit.runtimes.docker.cached import cache_of, send, watching
from weave.api.address_request import StaticIpRequest
from weave.api.control import AttachSpec, ContainerAttachment
from weave.api.errors import Conflict
from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.engine import NoSuchObject
from weave.runtimes.docker.containers.reattach import ADDRESS_TIMEOUT_S, DEADLINE_S, SPECS, TABLE, ContainerReattacher

CONTAINER = "c0ffee12" * 8
FIRST, SECOND, FREE = (ip_interface(f"10.32.0.{number}/12") for number in (1, 2, 9))
ATTACHMENT = ContainerAttachment(CONTAINER, "ethwe", "02:00:00:00:00:01", (FIRST, SECOND), 1376, fqdns=("web.",))


class FakeHost:
    """Docker, the attachments and the datapath of a host with one container."""

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.pid: int | None = 42
        """0 while the container is stopped; None after its removal."""
        self.attached = [ATTACHMENT]
        self.conflicts_until = 0.0
        self.container_ids = [CONTAINER]

    def attachments(self) -> list[ContainerAttachment]:
        return self.attached

    def move_names_to_current_domain(self, spec: AttachSpec) -> AttachSpec:
        return spec

    async def call(self, *_segments: str, **_options: object) -> object:
        return [{"Id": container, "Names": ["/web"]} for container in self.container_ids if self.pid is not None]

    async def inspect(self, kind_or_container: str, *arguments: object, **_options: object) -> object:
        if kind_or_container != "containers":  # the datapath inspects an interface
            return next((row for row in self.attached if row.container == kind_or_container), None)
        if self.pid is None:
            raise NoSuchObject("no such container")
        return {"Id": arguments[0], "Name": "/web", "State": {"Pid": self.pid}}

    async def attach(self, spec: AttachSpec) -> ContainerAttachment:
        addresses = [
            request.cidr if isinstance(request, StaticIpRequest) else FREE for request in spec.address_requests
        ]
        if FIRST in addresses and trio.current_time() < self.conflicts_until:
            raise Conflict(f"{FIRST} is in use")
        self.attached.append(
            ContainerAttachment(
                spec.container, spec.interface, spec.mac or "", tuple(addresses), 1376, spec.netns, fqdns=spec.fqdns
            )
        )
        return self.attached[-1]

    async def start_router(self) -> ContainerReattacher:
        fake: Any = self
        self.cache = cache_of(self)
        reattacher = ContainerReattacher(self.store, self.cache, fake, fake)
        await reattacher.load_stored_specs()
        return reattacher

    async def connect(self, reattacher: ContainerReattacher) -> None:
        """Let the router connect to Docker, and finish its work."""
        await reattacher.update_stored_specs()
        async with watching(self.cache):
            await trio.sleep(2 * DEADLINE_S)

    async def read_stored_addresses(self) -> list[tuple[object, ...]]:
        return [SPECS.decode(row).address_requests for row in (await self.store.read(TABLE)).values()]


@pytest.fixture
async def host() -> FakeHost:
    """A host whose container was attached before the router restarted."""
    host = FakeHost()
    await (await host.start_router()).handle_attach(AttachSpec(CONTAINER, Path("/proc/7/ns/net")), ATTACHMENT)
    return host


async def test_a_restarted_container_keeps_its_addresses_mac_and_names(
    host: FakeHost, autojump_clock: MockClock
) -> None:
    await host.start_router()
    async with watching(host.cache):
        host.attached.clear()
        await send(host.cache, "start", CONTAINER)
    assert host.attached == [replace(ATTACHMENT, netns=Path("/proc/42/ns/net"))]


@pytest.mark.parametrize(("pid", "attached", "stored"), [(42, 1, 1), (0, 0, 1), (None, 0, 0)])
async def test_a_resync_handles_running_stopped_and_removed_containers(
    host: FakeHost, pid: int | None, attached: int, stored: int, autojump_clock: MockClock
) -> None:
    host.pid, host.attached = pid, []
    await host.connect(await host.start_router())
    assert (len(host.attached), len(await host.read_stored_addresses())) == (attached, stored)


async def test_a_resync_updates_an_outdated_request_and_keeps_the_interface(
    host: FakeHost, autojump_clock: MockClock
) -> None:
    host.attached = [replace(ATTACHMENT, addresses=(FREE,))]
    await host.connect(await host.start_router())
    assert len(host.attached) == 1
    assert await host.read_stored_addresses() == [(StaticIpRequest(FREE),)]


@pytest.mark.parametrize(("conflict_s", "address"), [(ADDRESS_TIMEOUT_S - 1, FIRST), (3600, FREE)])
async def test_a_new_address_is_allocated_only_if_the_conflict_lasts(
    host: FakeHost, conflict_s: float, address: Any, autojump_clock: MockClock
) -> None:
    host.attached = [replace(ATTACHMENT, addresses=(FIRST,))]
    reattacher = await host.start_router()
    await reattacher.handle_detach(CONTAINER)
    host.attached, host.conflicts_until = [], trio.current_time() + conflict_s
    await host.connect(reattacher)
    assert [attachment.addresses for attachment in host.attached] == [(address,)]
    assert await host.read_stored_addresses() == [(StaticIpRequest(address),)]


@pytest.mark.parametrize("remaining", [(FIRST, SECOND), (SECOND,), ()])
async def test_only_the_addresses_that_remain_after_a_detach_are_stored(
    host: FakeHost, remaining: tuple[Any, ...]
) -> None:
    host.attached = [replace(ATTACHMENT, addresses=remaining)] if remaining else []
    await (await host.start_router()).handle_detach(CONTAINER)
    assert await host.read_stored_addresses() == ([tuple(map(StaticIpRequest, remaining))] if remaining else [])


@pytest.mark.parametrize(("kind", "stored"), [("die", 1), ("destroy", 0)])
async def test_the_request_is_stored_until_the_container_is_removed(
    host: FakeHost, kind: str, stored: int, autojump_clock: MockClock
) -> None:
    await host.start_router()
    async with watching(host.cache):
        await send(host.cache, kind, CONTAINER)
    assert len(await host.read_stored_addresses()) == stored


@pytest.mark.parametrize("failure", [EnvironmentFailure("no such process"), Conflict("the MAC is in use")])
async def test_a_failed_container_does_not_stop_the_resync(
    host: FakeHost,
    failure: Exception,
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    broken = replace(ATTACHMENT, container="0" * 64)
    attach = host.attach

    async def attach_or_fail(spec: AttachSpec) -> ContainerAttachment:
        if spec.container == broken.container:
            raise failure
        return await attach(spec)

    reattacher = await host.start_router()
    host.attached = [broken]
    await reattacher.handle_attach(AttachSpec(broken.container, Path()), broken)
    host.attached = []
    monkeypatch.setattr(host, "attach", attach_or_fail)
    host.container_ids.insert(0, broken.container)
    await host.connect(reattacher)
    assert [attachment.container for attachment in host.attached] == [CONTAINER]
    assert "cannot reattach a restarted container" in caplog.messages


async def test_the_request_of_an_interface_that_has_lost_all_addresses_is_deleted(
    host: FakeHost, autojump_clock: MockClock
) -> None:
    host.attached = [replace(ATTACHMENT, addresses=())]
    await host.connect(await host.start_router())
    assert await host.read_stored_addresses() == []
