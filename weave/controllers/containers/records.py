"""Keep the attachment records of this host in memory, in the state file and in its runtime copies."""

from collections.abc import AsyncIterator, Collection, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import trio

from store import Store
from store.changes import Change
from weave import schema
from weave.api.control import DEFAULT_INTERFACE, ContainerAttachment
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.controllers.stored_table import INTERFACE_KEY, InvalidRow, StoredTable
from weave.model.addresses import parse_address, parse_ip_interface
from weave.model.containers.labels import LABELS_UNKNOWN, Labels, check_labels
from weave.model.containers.withheld_labels import withhold_labels
from weave.net.model import AssignedAddresses, Endpoint
from weave.schema import TEXT, Record, lenient, list_of, map_of

TABLE = "router.containers"
Key = tuple[str, str]
"""The container ID and the interface name."""

STORED_ADDRESSES = list_of(TEXT.convert(parse_ip_interface, str))
_NETNS = lenient(str, None).convert(lambda path: None if path is None else Path(path), lambda path: path and str(path))
_GATEWAY = lenient(str, None).convert(lambda ip: None if ip is None else parse_address(ip), lambda ip: ip and str(ip))
_ATTACHMENT = Record(
    ContainerAttachment,
    keyless=("already_routed_subnets",),
    container=schema.Key("container", TEXT),
    interface=schema.Key("interface", TEXT),
    mac=schema.Key("mac", TEXT),
    addresses=schema.Key("addresses", STORED_ADDRESSES),
    mtu=schema.Key("mtu", lenient(int, 0)),
    netns=schema.Key("netns", _NETNS),
    gateway=schema.Key("gateway", _GATEWAY),
    fqdns=schema.Key("fqdns", list_of(TEXT)),
    labels=schema.Key("labels", map_of(TEXT).convert(check_labels, dict), if_missing={}),
    withheld_labels=schema.Key("withheld_labels", map_of(TEXT), omits_default=True),
    network=schema.Key("network", lenient(str, None)),
    network_name=schema.Key("network_name", TEXT, omits_default=True),
)
ATTACHMENTS = StoredTable(TABLE, INTERFACE_KEY, _ATTACHMENT.pack, _ATTACHMENT.unpack, InvalidRow.FAIL)
"""A skipped row would lose the labels by which policies select the container."""


@dataclass(slots=True)
class ContainerLocks:
    """The per-container locks that are in use, by container id."""

    lock_and_refcount_by_id: dict[str, tuple[trio.Lock, int]] = field(default_factory=dict)

    def is_held(self, container: str) -> bool:
        """Return whether an operation on a container is in progress."""
        return container in self.lock_and_refcount_by_id

    @asynccontextmanager
    async def hold(self, container: str) -> AsyncIterator[None]:
        """Hold the lock of a container while the block runs."""
        lock, users = self.lock_and_refcount_by_id.get(container, (trio.Lock(), 0))
        self.lock_and_refcount_by_id[container] = (lock, users + 1)
        try:
            async with lock:
                yield
        finally:
            lock, users = self.lock_and_refcount_by_id.pop(container)
            if users > 1:
                self.lock_and_refcount_by_id[container] = (lock, users - 1)


def ipam_owner_id(container: str, interface: str) -> str:
    """Return the IPAM owner id for the addresses of one container interface."""
    return container if interface == DEFAULT_INTERFACE else f"{container}/{interface}"


def attachment_key(attachment: ContainerAttachment) -> Key:
    """Return the container ID and the interface name, which together identify an attachment on this host."""
    return attachment.container, attachment.interface


class AttachmentRecords:
    """Stores this host's attachments: one record for each container interface that is attached to weave."""

    def __init__(
        self,
        store: Store,
        copies: RuntimeTable[ContainerAttachment],
        endpoint_publisher: EndpointPublisher,
        *,
        is_outdated: bool,
    ) -> None:
        """`is_outdated` means that the state file is new or a backup."""
        self.attachments: dict[Key, ContainerAttachment] = {}
        self.selector_keys: frozenset[str] = frozenset()
        """The keys of Traefik's labels that are not withheld."""
        self.unstored_keys: set[Key] = set()
        """The attachments whose public labels differ from those in the state file."""
        self._store = store
        self._tmpfs_store = copies
        self._endpoint_publisher = endpoint_publisher
        self._is_state_outdated = is_outdated

    async def read_from_state_file(self) -> dict[Key, ContainerAttachment]:
        """Return the attachments in the state file."""
        return {attachment_key(row): row for row in await read_attachments(self._store)}

    async def read_latest_records(self) -> dict[Key, ContainerAttachment]:
        """Return the latest record of each attachment. A record whose labels may be wrong has them marked unknown."""
        copies = {attachment_key(copy): copy for copy in self._tmpfs_store.read()}
        stored = await self.read_from_state_file()
        return {
            key: row if self._are_stored_labels_current(row) else mark_labels_unknown(row)
            for key, row in stored.items()
        } | copies

    def _are_stored_labels_current(self, row: ContainerAttachment) -> bool:
        """Return whether the labels in the state file are those of the running container."""
        # A runtime sets the labels once for each container ID, but `weave attach` can change them, and reuses IDs.
        return row.network is not None or not self._is_state_outdated

    async def write(self, attachment: ContainerAttachment, names: Sequence[Change] = ()) -> None:
        """Store an attachment and changes to its DNS names in one transaction. The copy is never the older record."""
        row = ATTACHMENTS.put(attachment_key(attachment), attachment)
        self._tmpfs_store.write(row.key, attachment)
        await self._store.commit([row, *names])

    async def delete(self, attachment: ContainerAttachment, names: Sequence[Change] = ()) -> None:
        """Delete an attachment's record, and store changes to its DNS names, in one transaction."""
        row = ATTACHMENTS.delete(attachment_key(attachment))
        self._tmpfs_store.delete(row.key)
        await self._store.commit([row, *names])

    async def persist_and_announce(self, attachment: ContainerAttachment, names: Sequence[Change] = ()) -> None:
        """Store an attachment, and announce it to other hosts."""
        await self.write(attachment, names)
        self.announce(attachment)

    def announce(self, attachment: ContainerAttachment) -> None:
        """Make a stored attachment current, and announce it. The selectors may have changed during the write."""
        current = self.with_labels(attachment, attachment.all_labels)
        if current != attachment:
            self.unstored_keys.add(attachment_key(current))
        self.attachments[attachment_key(current)] = current
        self._endpoint_publisher.announce(attachment_to_endpoint(current))

    def with_labels(self, attachment: ContainerAttachment, labels: Labels) -> ContainerAttachment:
        """Return the attachment with these labels, each of them public or withheld."""
        public, withheld = withhold_labels(labels, self.selector_keys)
        if (public, withheld) == (attachment.labels, attachment.withheld_labels):
            return attachment
        return replace(attachment, labels=public, withheld_labels=withheld)

    def set_selector_keys(self, keys: frozenset[str]) -> None:
        """Announce the labels of Traefik that have these keys, and withhold the others."""
        if keys == self.selector_keys:
            return
        self.selector_keys = keys
        for key, attachment in sorted(self.attachments.items()):
            if self._endpoint_publisher.find_interface_by_mac(attachment.mac) == key:  # a detach has not withdrawn it
                self.announce(attachment)

    async def sync_tmpfs_copies(self, running: Collection[Key]) -> None:
        """After recovery, keep copies of exactly the running containers, and store the changed records."""
        rows = {key: ATTACHMENTS.put(key, attachment) for key, attachment in self.attachments.items()}
        self._tmpfs_store.retain_only(rows[key].key for key in running)
        for key in running:
            self._tmpfs_store.write(rows[key].key, self.attachments[key])
        stored = await self._store.read(TABLE)
        if changes := [row for row in rows.values() if stored.get(row.key) != row.value]:
            await self._store.commit(changes)


def attachment_copies(control_socket: Path) -> RuntimeTable[ContainerAttachment]:
    """Return the runtime copies of the attachments."""
    return RuntimeTable(
        control_socket, RuntimeDirectory.ATTACHMENTS, encode=_ATTACHMENT.pack, decode=_ATTACHMENT.unpack
    )


def mark_labels_unknown(attachment: ContainerAttachment) -> ContainerAttachment:
    """Return the attachment with its labels marked as unknown."""
    return replace(attachment, labels={LABELS_UNKNOWN: "true"}, withheld_labels={})


async def read_assigned_addresses(
    store: Store, copies: RuntimeTable[ContainerAttachment]
) -> dict[Key, AssignedAddresses]:
    """Return the recorded MACs and addresses of all attachments, for the datapath to adopt after a restart."""
    rows = [*await read_attachments(store), *copies.read()]
    return {attachment_key(row): AssignedAddresses(row.mac, row.addresses) for row in rows}


async def read_attachments(store: Store) -> list[ContainerAttachment]:
    """Return all attachments in the state file."""
    return [*(await ATTACHMENTS.read(store)).values()]


def attachment_to_endpoint(attachment: ContainerAttachment) -> Endpoint:
    """Convert a local attachment to the endpoint record that is gossiped to other hosts."""
    return Endpoint(
        mac=attachment.mac,
        addresses=attachment.addresses,
        container=attachment.container,
        interface=attachment.interface,
        peer=None,
        labels=attachment.labels,
        network_name=attachment.network_name,
    )
