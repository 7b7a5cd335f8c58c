"""Keep the attachment records of this host in memory and in the state file, and announce them to other hosts."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import trio

from store import Store
from store.changes import Delete, Put
from weave.addresses import parse_interface, without_zone
from weave.api.control import DEFAULT_INTERFACE, ContainerAttachment
from weave.controllers.containers.endpoint_publisher import EndpointPublisher
from weave.errors import LocalError, WeaveError
from weave.labels import check_labels
from weave.net import AssignedAddresses, Endpoint
from weave.wire import expect_list, expect_map, expect_str, pack, unpack

TABLE = "router.containers"


@dataclass(slots=True)
class ContainerLocks:
    """The per-container locks that are in use, by container id."""

    locks: dict[str, tuple[trio.Lock, int]] = field(default_factory=dict)

    @asynccontextmanager
    async def hold(self, container: str) -> AsyncIterator[None]:
        """Hold the lock of a container while the block runs."""
        lock, users = self.locks.get(container, (trio.Lock(), 0))
        self.locks[container] = (lock, users + 1)
        try:
            async with lock:
                yield
        finally:
            lock, users = self.locks.pop(container)
            if users > 1:
                self.locks[container] = (lock, users - 1)


def ident_of(container: str, interface: str) -> str:
    """Return the IPAM owner id for the addresses of one container interface."""
    return container if interface == DEFAULT_INTERFACE else f"{container}/{interface}"


def attachment_key(attachment: ContainerAttachment) -> tuple[str, str]:
    """Return the container ID and the interface name, which together identify an attachment on this host."""
    return attachment.container, attachment.interface


class Records:
    """Stores this host's attachments: one record for each container interface that is attached to weave."""

    def __init__(self, store: Store, endpoint_publisher: EndpointPublisher) -> None:
        self.attached: dict[tuple[str, str], ContainerAttachment] = {}
        """By container and interface."""
        self._store = store
        self._endpoint_publisher = endpoint_publisher

    async def stored(self) -> dict[tuple[str, str], ContainerAttachment]:
        """Return the attachments in the state file."""
        return {attachment_key(row): row for row in await read_attachments(self._store)}

    async def save(self, attachment: ContainerAttachment) -> None:
        """Store an attachment, and announce it to other hosts."""
        await self._store.commit([row_of(attachment)])
        self.attached[attachment_key(attachment)] = attachment
        self._endpoint_publisher.announce(endpoint_of(attachment))


async def grants_of(store: Store) -> dict[tuple[str, str], AssignedAddresses]:
    """Return the recorded MACs and addresses of all attachments, for the datapath to adopt after a restart."""
    return {attachment_key(row): AssignedAddresses(row.mac, row.addresses) for row in await read_attachments(store)}


async def read_attachments(store: Store) -> list[ContainerAttachment]:
    """Return all attachments in the state file."""
    return [_decode(row) for row in (await store.read(TABLE)).values()]


def endpoint_of(attachment: ContainerAttachment) -> Endpoint:
    """Convert a local attachment to the endpoint record that is gossiped to other hosts."""
    return Endpoint(
        mac=attachment.mac,
        addresses=attachment.addresses,
        container=attachment.container,
        interface=attachment.interface,
        peer=None,
        labels=attachment.labels,
    )


def row_of(attachment: ContainerAttachment) -> Put:
    """Return the row that stores an attachment."""
    return Put(TABLE, _row_key(attachment), _encode(attachment))


def removal_of(attachment: ContainerAttachment) -> Delete:
    """Return the state file change that deletes an attachment's record."""
    return Delete(TABLE, _row_key(attachment))


def _row_key(attachment: ContainerAttachment) -> bytes:
    return f"{attachment.container}\0{attachment.interface}".encode()


def _encode(attachment: ContainerAttachment) -> bytes:
    return pack(
        {
            "container": attachment.container,
            "interface": attachment.interface,
            "mac": attachment.mac,
            "addresses": [str(address) for address in attachment.addresses],
            "mtu": attachment.mtu,
            "netns": None if attachment.netns is None else str(attachment.netns),
            "fqdns": list(attachment.fqdns),
            "labels": dict(attachment.labels),
            "network": attachment.network,
        }
    )


def _decode(row: bytes) -> ContainerAttachment:
    try:
        body = expect_map(unpack(row), "an attachment")
        netns, mtu, network = body.get("netns"), body.get("mtu"), body.get("network")
        return ContainerAttachment(
            container=expect_str(body.get("container"), "container"),
            interface=expect_str(body.get("interface"), "interface"),
            mac=expect_str(body.get("mac"), "mac"),
            addresses=tuple(
                parse_interface(without_zone(expect_str(item, "address")))
                for item in expect_list(body.get("addresses"), "addresses")
            ),
            mtu=mtu if isinstance(mtu, int) else 0,
            netns=Path(netns) if isinstance(netns, str) else None,
            fqdns=tuple(expect_str(item, "name") for item in expect_list(body.get("fqdns"), "names")),
            labels=check_labels(
                {
                    expect_str(key, "label"): expect_str(value, "label")
                    for key, value in expect_map(body.get("labels", {}), "labels").items()
                }
            ),
            network=network if isinstance(network, str) else None,
        )
    except WeaveError as exc:
        raise LocalError(
            f"a container's record in the state file is damaged ({exc}); "
            "restore the file from a backup or run `weave reset`"
        ) from exc
