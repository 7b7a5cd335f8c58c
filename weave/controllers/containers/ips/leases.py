"""Leases of the addresses that `weave-ipam` has assigned for other CNI plugins.

The router can find `weave-net` interfaces in the kernel, but it does not know the interfaces of other plugins. So each
lease records its container's network namespace. The lease expires after that namespace is deleted, because runtimes
sometimes fail to call CNI DEL.
"""

import logging
import os
from collections.abc import Sequence
from dataclasses import dataclass

import trio

from store import Store
from weave.api.address_request import AddressRequest
from weave.api.errors import NotFound
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.records import ipam_owner_id
from weave.controllers.stored_table import INTERFACE_KEY, InvalidRow, StoredTable
from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import fields
from weave.model.addresses import IPInterface
from weave.schema import TEXT, Key, Record
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.cni")

GC_INTERVAL_S = 15.0
GRACE_S = 60.0
"""How long a lease is kept after its namespace is deleted. A slow runtime may still call DEL."""

LeaseKey = tuple[str, str]
"""Container and interface."""


@dataclass(frozen=True, slots=True)
class IpamLease:
    """A `weave-ipam` lease, which records the container interface that owns an allocation."""

    container: str
    interface: str
    network: str
    netns: str
    netns_inode: str
    """Device and inode of the namespace, because its path may be used again."""

    @property
    def key(self) -> LeaseKey:
        """Return the container ID and the interface name, which together identify the lease on this host."""
        return self.container, self.interface

    @property
    def is_netns_deleted(self) -> bool:
        """Return whether the container's namespace was deleted."""
        return bool(self.netns) and read_netns_inode(self.netns) != self.netns_inode


_LEASE = Record(
    IpamLease,
    container=Key("container", TEXT),
    interface=Key("interface", TEXT),
    network=Key("network", TEXT),
    netns=Key("netns", TEXT),
    netns_inode=Key("namespace", TEXT),
)
LEASES = StoredTable("router.leases", INTERFACE_KEY, _LEASE.pack, _LEASE.unpack, InvalidRow.SKIP)
"""The IPs of a skipped lease stay allocated until CNI DEL."""


def read_netns_inode(path: str) -> str:
    """Return device and inode of the namespace at a path, or an empty string."""
    try:
        status = os.stat(path)
    except OSError:
        return ""
    return f"{status.st_dev}:{status.st_ino}"


class IpamLeases:
    """Stores this host's `weave-ipam` leases: which container interface owns each IP allocation."""

    def __init__(self, store: Store, address_manager: AddressManager) -> None:
        self._store = store
        self._address_manager = address_manager
        self._leases: dict[LeaseKey, IpamLease] = {}
        self._netns_missing_since: dict[LeaseKey, float] = {}
        self.garbage_collector = Reconciler(
            "leases",
            self._collect_garbage,
            resync_s=GC_INTERVAL_S,
            impact="expired leases of weave-ipam are not released",
        )

    def list_by_network(self, network: str) -> list[IpamLease]:
        """Return the leases of one network, sorted."""
        return [self._leases[key] for key in sorted(self._leases) if self._leases[key].network == network]

    def has_lease(self, container: str, interface: str) -> bool:
        """Return whether a container interface has a lease."""
        return (container, interface) in self._leases

    async def load_stored_leases(self) -> None:
        """Load the stored leases after a restart."""
        self._leases = await LEASES.read(self._store)

    async def acquire(self, lease: IpamLease, requests: Sequence[AddressRequest]) -> list[IPInterface]:
        """Allocate the requested IPs for a lease, and roll back on failure. The call is idempotent."""
        is_new = lease.key not in self._leases
        owner_id = ipam_owner_id(lease.container, lease.interface)
        await self._store.commit([LEASES.put(lease.key, lease)])
        self._leases[lease.key] = lease
        try:
            return [await self._address_manager.allocate(owner_id, request) for request in requests]
        except BaseException:
            if is_new:
                with trio.CancelScope(shield=True):
                    await self.release(*lease.key)
            raise

    async def release(self, container: str, interface: str) -> None:
        """Release a lease, if it exists."""
        try:
            await self._address_manager.release(ipam_owner_id(container, interface), None)
        except NotFound:
            log.debug("no address to release", extra=fields(container=container, interface=interface))
        key = (container, interface)
        self._netns_missing_since.pop(key, None)
        if self._leases.pop(key, None) is not None:
            await self._store.commit([LEASES.delete(key)])

    async def _collect_garbage(self) -> None:
        """Release the expired leases. One failure does not stop the other releases."""
        failures = []
        for key in self._find_expired_leases(trio.current_time()):
            log.info("releasing the address of a removed container", extra=fields(container=key[0], interface=key[1]))
            try:
                await self.release(*key)
            except WeaveError as exc:
                failures.append(exc)
        if failures:
            raise EnvironmentFailure(str(failures[0])) from failures[0]

    def _find_expired_leases(self, now: float) -> list[LeaseKey]:
        """Return the leases whose namespace was deleted at least `GRACE_S` ago."""
        dead = {key for key, lease in self._leases.items() if lease.is_netns_deleted}
        self._netns_missing_since = {key: self._netns_missing_since.get(key, now) for key in sorted(dead)}
        return [key for key, since in self._netns_missing_since.items() if now - since >= GRACE_S]
