"""Replicate the tables of `weave.controllers.lww` through a gossip channel.

`GossipTable` is for state that each peer reports about itself, such as its backends. `ReplicatedMap` is for
configuration that an operator may change on any host, such as services: writes are durable, and the last writer wins.

The writer runs the reader's decoder on each entry before it publishes the entry. So a host never accepts a value that
its peers would reject.
"""

from collections.abc import Callable, Sequence
from typing import ClassVar

import trio

from store import Store
from store.changes import Change
from weave.controllers.lww import ChannelCodec, LwwMap, PerPeerMap, VersionedValue
from weave.errors import LocalError
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.model.names import PeerName
from weave.wire import WireError

COMPACT_INTERVAL_S = 30.0
"""How often to call `ReplicatedMap.compact`. A newer entry should reach all peers before the old one is withdrawn."""


class GossipTable[K, V]:
    """Publishes this peer's entries in one channel, and keeps `table` up to date with the entries of all peers."""

    _IS_DURABLE: ClassVar[bool] = False
    """Whether the entries that the previous router process published are still valid."""

    def __init__(
        self,
        mesh: MeshService,
        local_peer: PeerName,
        codec: ChannelCodec[K, V],
        table: PerPeerMap[K, V],
        on_changed: Callable[[Sequence[K]], None],
    ) -> None:
        """`on_changed` is called with the keys whose entries changed, after local and after remote changes."""
        self.invalid_entry_count = 0
        """The number of invalid entries received."""
        self._mesh = mesh
        self._local_peer = local_peer
        self._codec = codec
        self._entries_by_peer = table
        self._on_changed = on_changed

    def receive(self, changes: Sequence[ChannelChange]) -> None:
        """Merge entries from the mesh. Count and skip invalid entries."""
        changed: dict[K, None] = {}
        for change in changes:
            if change.owner == self._local_peer and not self._IS_DURABLE:
                continue
            try:
                key, value = self._decode(change.key, change.value)
            except WireError:
                self.invalid_entry_count += 1
                continue
            if self._entries_by_peer.set(change.owner, key, value):
                changed[key] = None
        if changed:
            self._on_changed([*changed])

    def validate(self, key: K, value: V | None) -> V | None:
        """Validate a value by encoding and decoding it; raise `LocalError` if peers would reject the value."""
        try:
            return self._decode(*self._encode(key, value))[1]
        except WireError as exc:
            raise LocalError(str(exc)) from exc

    def publish(self, key: K, value: V | None) -> None:
        """Set this peer's entry, or withdraw it with None; raise `LocalError` if peers would reject it."""
        present = self._entries_by_peer.entries_by_peer(key).get(self._local_peer)
        if value == present or (value := self.validate(key, value)) == present:
            return
        self._mesh.publish(self._codec.channel, *self._encode(key, value))
        self._entries_by_peer.set(self._local_peer, key, value)
        self._on_changed([key])

    def _encode(self, key: K, value: V | None) -> tuple[bytes, bytes | None]:
        return self._codec.encode_key(key), None if value is None else self._codec.encode(value)

    def _decode(self, raw_key: bytes, raw_value: bytes | None) -> tuple[K, V | None]:
        try:
            key = self._codec.decode_key(raw_key)
        except UnicodeDecodeError as exc:
            raise WireError(f"a key in the gossip channel {self._codec.channel} is not valid UTF-8") from exc
        return key, None if raw_value is None else self._codec.decode(key, raw_value)


class ReplicatedMap[K, V](GossipTable[K, VersionedValue[V]]):
    """The writer of a last-writer-wins map that is replicated through a persisted gossip channel.

    To read the map, callers use the `LwwMap` that they pass to the constructor.
    """

    _IS_DURABLE = True

    def __init__(
        self,
        mesh: MeshService,
        local_peer: PeerName,
        store: Store,
        codec: ChannelCodec[K, VersionedValue[V]],
        values: LwwMap[K, V],
        on_changed: Callable[[Sequence[K]], None],
    ) -> None:
        super().__init__(mesh, local_peer, codec, values, on_changed)
        self._store = store
        self._lww_map = values
        self._lock = trio.Lock()

    async def put(self, key: K, value: V | None, *, above_version: int = 0, extra_rows: Sequence[Change] = ()) -> None:
        """Set a key on all hosts, or delete it with None. Return once the change is stored locally.

        The new entry gets a version higher than `above_version`, so that it can supersede entries that this peer has
        not received yet. `extra_rows` are committed in the same transaction. Raise `LocalError` if the value is
        invalid, or `CannotStore` if the write fails. In both cases, nothing is changed.
        """
        async with self._lock:
            await self._write(key, value, above_version, extra_rows)

    async def compact(self) -> None:
        """Withdraw this peer's superseded entries and unneeded tombstones."""
        async with self._lock:
            for key in self._lww_map.published_by(self._local_peer):
                if self._lww_map.is_obsolete(key, self._local_peer):
                    self.publish(key, None)

    async def _write(self, key: K, value: V | None, above_version: int = 0, extra_rows: Sequence[Change] = ()) -> None:
        entry = VersionedValue(max(self._lww_map.next_version(key), above_version + 1), value)
        self.validate(key, entry)
        rows = self._mesh.core.build_write_ahead_rows(self._codec.channel, *self._encode(key, entry))
        with trio.CancelScope(shield=True):  # a stored entry that is not published would take effect at the next start
            await self._store.commit([*rows, *extra_rows])
            self.publish(key, entry)
