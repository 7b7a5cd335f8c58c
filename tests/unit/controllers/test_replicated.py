"""A write to a replicated map is validated and stored before any peer sees it."""

import random
from collections.abc import Sequence

import pytest
import trio

from store import MemoryStore
from store.changes import Change
from tests.unit.mesh.loopback import make_service
from weave.controllers.lww import ChannelCodec, LwwMap, PerPeerMap, VersionedValue
from weave.controllers.replicated import GossipTable, ReplicatedMap
from weave.errors import CannotStore, LocalError
from weave.mesh.core import TABLES, MeshCore
from weave.mesh.effects import ChannelChanged
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.keys.identity import Identity, KeyVerifier
from weave.mesh.peers import LocalPeer, MeshConfig
from weave.model.names import PeerName
from weave.wire import WireError

SEED = bytes(32)
OTHER = PeerName("00:00:00:00:00:00")


def decode(_key: str, value: bytes) -> VersionedValue[str]:
    version, _, text = value.decode().partition(" ")
    if text == "invalid":
        raise WireError("the value is invalid")
    return VersionedValue(int(version), text or None)


CODEC: ChannelCodec[str, VersionedValue[str]] = ChannelCodec(
    "egress", str.encode, bytes.decode, lambda entry: f"{entry.version} {entry.value or ''}".encode(), decode
)


class FullDisk(MemoryStore):
    async def commit(self, changes: Sequence[Change]) -> None:
        raise CannotStore("the disk is full")


class Host:
    """A router whose background writes never reach the disk."""

    def __init__(self, store: MemoryStore | None = None) -> None:
        self.store, self.mesh = store or MemoryStore(), make_service("me", seed=SEED)
        (self.me,) = self.mesh.core.reachable_peers()
        self.values, self.notified = LwwMap[str, str](), list[Sequence[str]]()
        self.published: list[Change] = []
        self.mesh.on_commit_to_store.subscribe(self.published.extend)
        self.map = ReplicatedMap(self.mesh, self.me, self.store, CODEC, self.values, self.notified.append)

    async def restarted(self) -> Host:
        identity, host = Identity.from_seed(SEED), Host(self.store)
        core = MeshCore(
            local_peer=LocalPeer(
                name=self.me,
                identity=identity.public.encode(),
                nickname="me",
                uid=2,
                incarnation=2,
                control_port=1,
                addresses=(),
            ),
            signer=identity,
            verifier=KeyVerifier(),
            config=MeshConfig(),
            rng=random.Random(0),
            now=0.0,
            restored={table: await self.store.read(table) for table in TABLES},
        )
        for effect in core.start(0.0):
            if isinstance(effect, ChannelChanged) and effect.channel == CODEC.channel:
                host.map.receive(effect.changes)
        return host


async def test_writes_and_deletions_survive_a_crash_right_after_the_command() -> None:
    host = Host()
    for key, value in ("kept", "a"), ("deleted", "b"), ("deleted", None):
        await host.map.put(key, value)
    assert host.notified == [["kept"], ["deleted"], ["deleted"]]
    assert (await host.restarted()).values.live_values() == {"kept": "a"}


async def test_a_write_that_the_disk_rejects_has_no_effect() -> None:
    host = Host(FullDisk())
    with pytest.raises(CannotStore):
        await host.map.put("key", "a")
    assert (host.values.live_values(), host.published, host.notified) == ({}, [], [])


async def test_writer_and_reader_reject_the_same_value() -> None:
    host = Host()
    with pytest.raises(LocalError, match="the value is invalid"):
        await host.map.put("key", "invalid")
    host.map.receive([ChannelChange(OTHER, b"key", b"1 invalid"), ChannelChange(OTHER, b"\xff", b"1 a")])
    assert (host.map.invalid_entry_count, host.published, host.notified) == (2, [], [])
    assert not (await host.restarted()).values.all_keys()


async def test_only_changed_keys_are_notified() -> None:
    host = Host()
    host.map.receive([ChannelChange(OTHER, b"a", b"1 x")])
    host.map.receive([ChannelChange(OTHER, b"a", b"1 x"), ChannelChange(OTHER, b"b", b"1 y")])
    assert host.notified == [["a"], ["b"]]


async def test_concurrent_writes_get_different_versions() -> None:
    host = Host()
    async with trio.open_nursery() as nursery:
        for value in "abc":
            nursery.start_soon(host.map.put, "key", value)
    assert host.values.next_version("key") == 4


async def test_compaction_withdraws_superseded_entries_and_keeps_a_value_that_ties_with_a_tombstone() -> None:
    host = Host()
    for key in ("superseded", "tied"):
        await host.map.put(key, "a")
    host.map.receive([ChannelChange(OTHER, b"superseded", b"2 b"), ChannelChange(OTHER, b"tied", b"1 ")])
    await host.map.compact()
    assert host.values.published_by(host.me) == {"tied": VersionedValue(1, "a")}


async def test_a_gossip_table_ignores_entries_of_the_previous_router_process() -> None:
    host, table = Host(), PerPeerMap[str, VersionedValue[str]]()
    GossipTable(host.mesh, host.me, CODEC, table, host.notified.append).receive(
        [ChannelChange(host.me, b"key", b"1 old"), ChannelChange(OTHER, b"key", b"1 a")]
    )
    assert table.entries_by_peer("key").keys() == {OTHER}
