"""The names of `weave dns add ADDRESS` belong to the network."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from copy import deepcopy
from ipaddress import ip_address
from pathlib import Path

import pytest
import trio

from store import MemoryStore
from store.changes import Delete, Put
from tests.unit.mesh.loopback import make_service
from weave.controllers.component import ComponentRegistry
from weave.controllers.containers import names
from weave.controllers.containers.removed_names import DnsNameTombstones
from weave.controllers.lww import VersionedValue
from weave.controllers.names.external_names import CHANNEL, CODEC, ExternalNameController
from weave.controllers.replicated import COMPACT_INTERVAL_S
from weave.defaults import EXTERN_OWNER_ID
from weave.dns.records.entry import NameEntry, encode_name_entry
from weave.dns.records.record_store import RecordStore
from weave.mesh.core import TABLES
from weave.mesh.effects import ChannelChanged
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.peers import MeshConfig
from weave.model.names import PeerName

OTHER = PeerName("02:00:00:00:00:02")
ADDRESS = ip_address("192.0.2.9")
KEY, VALUE = encode_name_entry(NameEntry("printer.weave.local.", ADDRESS, EXTERN_OWNER_ID))


class Host:
    def __init__(self, store: MemoryStore, restored: dict, runtime: Path, domain: str, is_outdated: bool) -> None:
        config = MeshConfig(negotiated_channels=frozenset({CHANNEL}))
        self.mesh = make_service("me", seed=bytes(32), config=config, restored=restored)
        (self.me,) = self.mesh.core.reachable_peers()
        self.records = RecordStore(me=self.me, domain=domain)
        shared: dict = {
            "store": store,
            "mesh": self.mesh,
            "record_store": self.records,
            "local_peer": self.me,
            "removed": DnsNameTombstones(runtime / "weave.sock"),
        }
        self.names = ExternalNameController(**shared)
        registrar = names.NameRegistrar(**shared, is_outdated=is_outdated)
        self.registry = ComponentRegistry([registrar.component, self.names.component])

    async def receive(self, channel: str, key: bytes, value: bytes | None) -> None:
        self.registry.dispatch_gossip_changes(channel, [ChannelChange(OTHER, key, value)])
        await trio.sleep(1)

    async def receive_write(self, version: int, exists: bool | None) -> None:
        await self.receive(CHANNEL, b"printer 192.0.2.9", CODEC.encode(VersionedValue(version, exists)))

    def listed(self) -> list[tuple[str, str]]:
        return [(row.fqdn, row.origin) for row in self.records.entries()]

    def published(self, channel: str = names.CHANNEL) -> int:
        return len(self.mesh.core.gossip_entries_of(channel, self.me))


@pytest.fixture
def start(tmp_path: Path):
    @asynccontextmanager
    async def start(store: MemoryStore, domain: str = "weave.local.", is_outdated: bool = False) -> AsyncIterator[Host]:
        host = Host(store, {table: await store.read(table) for table in TABLES}, tmp_path, domain, is_outdated)
        for effect in host.mesh.core.start(trio.current_time()):
            if isinstance(effect, ChannelChanged):
                host.registry.dispatch_gossip_changes(effect.channel, effect.changes)
        for component in host.registry.components:
            assert component.restore_state is not None
            await component.restore_state()
        async with trio.open_nursery() as nursery:
            await nursery.start(host.names.component.tasks[0])
            yield host
            nursery.cancel_scope.cancel()

    return start


async def test_the_name_of_an_unreachable_writer_resolves_and_is_published_for_joined_clusters(start, autojump_clock):
    async with start(MemoryStore()) as host:
        await host.receive_write(1, True)
        await host.receive(names.CHANNEL, KEY, VALUE)
        assert (host.records.addresses("printer"), host.published()) == ([ADDRESS], 1)
        assert host.listed() == [("printer.weave.local.", OTHER)]


async def test_any_host_removes_a_name_although_its_writer_still_publishes_it(start, autojump_clock):
    async with start(MemoryStore()) as host:
        await host.receive_write(1, True)
        await host.receive(names.CHANNEL, KEY, VALUE)
        await host.names.remove("printer", None)
        assert (host.listed(), host.published()) == ([], 0)


async def test_the_writer_forgets_a_name_that_another_host_has_removed(start, autojump_clock):
    store = MemoryStore()
    async with start(store) as host:
        await host.names.add("printer", ADDRESS)
        assert await store.read(names.TABLE) == {KEY: VALUE}
        await host.receive_write(2, None)
        assert (host.listed(), host.published(), await store.read(names.TABLE)) == ([], 0, {})
        await trio.sleep(COMPACT_INTERVAL_S)
        assert host.published(CHANNEL) == 0


async def test_a_row_becomes_a_name_that_outlasts_the_row(start, autojump_clock):
    store = MemoryStore()
    await store.commit([Put(names.TABLE, KEY, VALUE)])
    async with start(store) as host:
        assert (host.records.addresses("printer"), host.published(CHANNEL)) == ([ADDRESS], 1)
    await store.commit([Delete(names.TABLE, KEY)])
    async with start(store) as host:
        assert host.records.addresses("printer") == [ADDRESS]


async def test_a_name_survives_a_crash_after_its_first_commit(start, autojump_clock):
    store = MemoryStore()
    async with start(store) as host, trio.open_nursery() as nursery:
        store.auto_sync = False
        nursery.start_soon(host.names.add, "printer", ADDRESS)
        await trio.sleep(1)
        store.sync()
        disk_at_crash = deepcopy(store.disk)
        store.auto_sync = True
    async with start(MemoryStore(disk_at_crash)) as host:
        assert host.records.addresses("printer") == [ADDRESS]


async def test_a_name_moves_to_a_new_domain(start, autojump_clock):
    store = MemoryStore()
    async with start(store) as host:
        await host.names.add("printer", ADDRESS)
    async with start(store, domain="weave.internal.") as host:
        assert host.listed() == [("printer.weave.internal.", host.me)]


async def test_a_restored_backup_revives_no_removed_name(start, autojump_clock):
    store, backup = MemoryStore(), MemoryStore()
    async with start(store) as host:
        await host.names.add("printer", ADDRESS)
        for table in (*TABLES, names.TABLE):
            await backup.commit([Put(table, *row) for row in (await store.read(table)).items()])
        await host.names.remove(None, ADDRESS)
    async with start(backup, is_outdated=True) as host:
        assert host.listed() == []


async def test_a_name_in_another_domain_outlasts_a_restart_and_is_not_published_for_joined_clusters(
    start, autojump_clock
):
    store = MemoryStore()
    async with start(store) as host:
        await host.names.add("printer", ADDRESS)
        await host.names.add_own_name("*.example.com", "printer.weave.local")
    async with start(store) as host:
        assert (host.records.addresses("a.example.com"), host.published()) == ([ADDRESS], 1)
        await host.names.remove_own_name("*.example.com", None)
        assert host.records.addresses("a.example.com") == []
