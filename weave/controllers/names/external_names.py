"""The DNS names of external addresses (`weave dns add ADDRESS`), which are configuration of the network.

The names are in a durable channel, without the domain. Every host resolves them from its own replica, and
any host may remove them. Joined clusters read only the channel `dns`. So the writer of a name also
publishes the name there; while the writer is unreachable, the reachable host with the lowest peer name does.

The writer also stores the name in the table of `NameRegistrar`, because after a rollback, 4.0.0 would remove each name
that has no row there.

A name outside the weave domain is in the same channel, with its final dot. It may be a wildcard, and its target may be
the name of a container or a service.
"""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from math import inf

import trio

from store import Store
from store.changes import Change, Delete, Put
from weave.api.errors import NotFound
from weave.controllers.component import Component
from weave.controllers.containers import names
from weave.controllers.containers.removed_names import DnsNameTombstones
from weave.controllers.lww import ChannelCodec, LwwMap, VersionedValue, versioned
from weave.controllers.replicated import COMPACT_INTERVAL_S, ReplicatedMap
from weave.defaults import EXTERN_OWNER_ID
from weave.dns.labels import is_valid_fqdn, qualify_name
from weave.dns.records.entry import decode_name_entry, is_external_entry, is_invalid_container_ip, validate_dns_record
from weave.dns.records.own_domains import Target, is_own_name, parse_target, qualify_own_name
from weave.dns.records.record_store import RecordStore
from weave.errors import LocalError
from weave.mesh import channels
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.schema import BOOL
from weave.system.reconciler import Reconciler
from weave.wire import WireError

CHANNEL = channels.EXTERNAL_NAMES
"""Also the capability of a router that serves these names, which a router with `--no-dns` lacks."""
DEBOUNCE_S = 0.02

ExternalName = tuple[str, Target]
"""A name without the weave domain, or a name in another domain with its final dot; and one of its targets."""


def _decode_key(key: bytes) -> ExternalName:
    name, _, text = key.decode().partition(" ")
    target = parse_target(text)
    if isinstance(target, str):
        is_valid = is_own_name(name) and is_valid_fqdn(f"{target}.")
    else:
        is_valid = (is_own_name(name) or is_valid_fqdn(f"{name}.")) and not is_invalid_container_ip(target)
    if not is_valid or str(target) != text:
        raise WireError("an external name or its target is invalid")
    return name, target


_ENTRY = versioned("e", BOOL.convert(lambda exists: exists or None, bool))
CODEC: ChannelCodec[ExternalName, VersionedValue[bool]] = ChannelCodec(
    CHANNEL,
    encode_key=lambda name: f"{name[0]} {name[1]}".encode(),
    decode_key=_decode_key,
    encode=_ENTRY.pack,
    decode=lambda _name, value: _ENTRY.unpack(value),
)


class ExternalNameController:
    """Owns all records of `EXTERN_OWNER_ID` in the record store, the state file and the channel `dns`."""

    def __init__(
        self,
        *,
        store: Store,
        mesh: MeshService,
        record_store: RecordStore,
        local_peer: PeerName,
        removed: DnsNameTombstones,
    ) -> None:
        self._store = store
        self._mesh = mesh
        self._record_store = record_store
        self._local_peer = local_peer
        self._tombstones = removed
        self._names = LwwMap[ExternalName, bool]()
        self._reconciler = Reconciler(
            "external names", self._reconcile, debounce_s=DEBOUNCE_S, impact="names of `weave dns add` are outdated"
        )
        self._replica = ReplicatedMap(
            mesh, local_peer, store, CODEC, self._names, lambda _names: self._reconciler.trigger()
        )
        self._restored_entries = mesh.core.gossip_entries_of(CHANNEL, local_peer)
        self._served_keys: set[bytes] = set()
        self._published_keys: set[bytes] = set()
        self._stored_keys: set[bytes] = set()
        self._compact_at = inf

    @property
    def component(self) -> Component:
        """Return the task and the handlers of this controller. List it after `NameRegistrar`, which moves domains."""
        return Component(
            name="external names",
            restore_state=self._import_stored_names,
            tasks=(self._reconciler.run,),
            gossip_handlers={CHANNEL: self._replica.receive},
            capabilities={CHANNEL: True},
            on_peers_changed=self._on_peers_changed,
            rejected_message_counts=lambda: Counter({"bad external name": self._replica.invalid_entry_count}),
        )

    async def add(self, fqdn: str, address: IPAddress) -> None:
        """Register a name on all hosts. The call is idempotent."""
        key, value = self._record_store.add(EXTERN_OWNER_ID, fqdn, address)
        name = self._name_of(key, value)
        if self._names.get(name) is None:
            self._mesh.check_publishable(names.CHANNEL, key, value)
            await self._replica.put(name, True, extra_rows=[Put(names.TABLE, key, value)])
            self._stored_keys.add(key)
            self._tombstones.discard(key)
        await self._reconciler.reconcile_now()

    async def remove(self, fqdn: str | None, address: IPAddress | None) -> None:
        """Remove the names that match all given arguments from all hosts. Succeed even if no name matches."""
        relative = None if fqdn is None else self._without_domain(qualify_name(fqdn, self._record_store.domain))
        matches = [
            name for name in self._names.live_values() if relative in (None, name[0]) and address in (None, name[1])
        ]
        for name in matches:
            await self._replica.put(name, None)
        if matches:
            self._tombstones.add(key for key, _ in self._records_of(matches).values())
            await self._reconciler.reconcile_now()

    async def add_own_name(self, fqdn: str, target_text: str) -> None:
        """Make a name outside the weave domain resolve to an address, a container or a service, on all hosts."""
        name, target = qualify_own_name(fqdn, self._record_store.domain), self._parse_target(target_text)
        if not isinstance(target, str):
            validate_dns_record(EXTERN_OWNER_ID, target)
        elif not self._record_store.resolve_target(target, ()):
            raise NotFound(f"no container or service has the name {target[:80]!r}; `weave dns ls` lists the names")
        if self._names.get((name, target)) is None:
            await self._replica.put((name, target), True)
        await self._reconciler.reconcile_now()

    async def remove_own_name(self, fqdn: str, target_text: str | None) -> None:
        """Remove one target of a name outside the weave domain, or all; raise `NotFound` if none matches."""
        name = qualify_own_name(fqdn, self._record_store.domain)
        target = None if target_text is None else self._parse_target(target_text)
        matches = [key for key in self._names.live_values() if key[0] == name and target in (None, key[1])]
        if not matches:
            raise NotFound(f"{name.removesuffix('.')} has no such target; `weave dns ls` lists the names")
        for key in matches:
            await self._replica.put(key, None)
        await self._reconciler.reconcile_now()

    def list_own_names(self) -> list[tuple[str, str]]:
        """Return the names outside the weave domain, each with one target."""
        names = self._names.live_values()
        return sorted((name.removesuffix("."), str(target)) for name, target in names if is_own_name(name))

    def _parse_target(self, text: str) -> Target:
        return parse_target(self._without_domain(f"{text.lower().removesuffix('.')}.").removesuffix("."))

    async def _import_stored_names(self) -> None:
        """Add the names that older state files have only as rows, and remove those that a backup has revived."""
        stored = set[ExternalName]()
        for key, value in (await self._store.read(names.TABLE)).items():
            with suppress(WireError):  # `NameRegistrar` has logged the row
                if is_external_entry(value):
                    stored.add(self._name_of(key, value))
                    self._stored_keys.add(key)
        written = {_decode_key(entry.key) for entry in self._restored_entries}
        for name in sorted(stored - written, key=str):
            if self._names.get(name) is None:
                await self._replica.put(name, True)
        for name, (key, _) in self._records_of(sorted(written, key=str)).items():
            if self._writer_of(name) == self._local_peer and key in self._tombstones.removed_record_keys:
                await self._replica.put(name, None)

    def _on_peers_changed(self, _reachable: frozenset[PeerName]) -> None:
        if self._names.all_keys():
            self._reconciler.trigger()

    async def _reconcile(self) -> None:
        self._serve_own_names()
        records = self._records_of(list(self._names.all_keys()))
        writers = {record: writer for name, record in records.items() if (writer := self._writer_of(name)) is not None}
        self._serve(writers)
        self._publish(dict(record for record, writer in writers.items() if self._is_publisher_for(writer)))
        await self._store_own_names(dict(record for record, writer in writers.items() if writer == self._local_peer))
        await self._compact_when_due()

    def _serve_own_names(self) -> None:
        targets: dict[str, list[Target]] = {}
        for name, target in self.list_own_names():
            targets.setdefault(name, []).append(parse_target(target))
        self._record_store.set_own_names(targets)

    def _serve(self, writers: dict[tuple[bytes, bytes], PeerName]) -> None:
        """Update the record store."""
        desired = dict(writers.keys())
        changes: list[tuple[PeerName, bytes, bytes | None]] = [
            (self._local_peer, key, desired.get(key)) for key in sorted(self._served_keys ^ desired.keys())
        ]
        self._served_keys = set(desired)
        self._record_store.set_origins({key: writer for (key, _), writer in writers.items()})
        if changes:
            self._record_store.entries_changed(changes)

    def _publish(self, records: dict[bytes, bytes]) -> None:
        for key in sorted(self._published_keys ^ records.keys()):
            self._mesh.publish(names.CHANNEL, key, records.get(key))
            self._published_keys ^= {key}

    async def _store_own_names(self, records: dict[bytes, bytes]) -> None:
        stale_keys = self._stored_keys - records.keys()
        changes: list[Change] = [
            Put(names.TABLE, key, records[key]) if key in records else Delete(names.TABLE, key)
            for key in sorted(self._stored_keys ^ records.keys())
        ]
        if changes:
            await self._store.commit(changes)
            self._stored_keys = (self._stored_keys - stale_keys) | records.keys()  # `add` may have stored further keys

    async def _compact_when_due(self) -> None:
        if trio.current_time() >= self._compact_at:
            self._compact_at = inf
            await self._replica.compact()
        if any(self._names.is_obsolete(name, self._local_peer) for name in self._names.published_by(self._local_peer)):
            self._compact_at = min(self._compact_at, trio.current_time() + COMPACT_INTERVAL_S)
            self._reconciler.trigger_at(self._compact_at)
        else:
            self._compact_at = inf

    def _writer_of(self, name: ExternalName) -> PeerName | None:
        """Return the peer that has added a name; None if the name does not exist."""
        write = self._names.winning_write(name)
        return None if write is None or write[1].value is None else write[0]

    def _is_publisher_for(self, writer: PeerName) -> bool:
        """Return whether this host publishes the names of `writer` in the channel `dns`."""
        if self._mesh.core.is_reachable(writer):
            return writer == self._local_peer
        capable = (peer.name for peer in self._mesh.core.peers() if peer.reachable and CHANNEL in peer.features)
        return next(capable, self._local_peer) == self._local_peer

    def _records_of(self, external_names: Sequence[ExternalName]) -> dict[ExternalName, tuple[bytes, bytes]]:
        """Return the key and the value in the channel `dns` of each name."""
        records: dict[ExternalName, tuple[bytes, bytes]] = {}
        for name, address in external_names:
            if isinstance(address, str) or is_own_name(name):
                continue
            with suppress(LocalError):  # too long for the domain
                fqdn = f"{name}.{self._record_store.domain}"
                records[name, address] = self._record_store.add(EXTERN_OWNER_ID, fqdn, address)
        return records

    def _name_of(self, key: bytes, value: bytes) -> ExternalName:
        entry = decode_name_entry(key, value)
        return self._without_domain(entry.fqdn), entry.address

    def _without_domain(self, fqdn: str) -> str:
        return fqdn.removesuffix(f".{self._record_store.domain}")
