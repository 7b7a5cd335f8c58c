"""Allocate the ClusterSet IPs of imported services from the local cluster's range, and replicate them in that cluster.

One host of the cluster, the leader, allocates and releases the IPs. If both sides of a partition allocate an IP for
the same service, the replicated map selects one IP, and the other IP is released.
"""

from collections.abc import Collection, Sequence
from contextlib import suppress

import trio

from store import Store
from weave.api.address_request import DEFAULT_REQUEST
from weave.api.errors import NotFound
from weave.api.exports import MAX_SERVICES
from weave.controllers.containers.gossip.remote_endpoints import ServiceIps
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.lww import LwwMap
from weave.controllers.replicated import ReplicatedMap
from weave.defaults import IMPORT_OWNER_PREFIX
from weave.features.clusters.exports.gossip import CLUSTERSET_IPS
from weave.hooks import Hook
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.services.definitions.registry import Reserve

ALLOCATES = "imports"
"""The feature of a router that can be the leader."""
ALLOCATION_TIMEOUT_S = 10.0
RELEASE_DELAY_S = 300.0
"""An IP is kept this long after the last export, so that a service that is exported again keeps its IP."""


class ClusterSetIpAllocator:
    """Owns the ClusterSet IPs that this host gossips in the channel `imports`, and their IPAM allocations."""

    def __init__(
        self, mesh: MeshService, local_peer: PeerName, store: Store, address_manager: AddressManager, reserve: Reserve
    ) -> None:
        self.gossiped_ips = LwwMap[str, tuple[IPAddress, ...]]()
        self.replicated_ips = ReplicatedMap(
            mesh, local_peer, store, CLUSTERSET_IPS, self.gossiped_ips, self._update_ipam_reservations
        )
        self.on_changed = Hook[[Sequence[str]]]()
        self._mesh = mesh
        self._local_peer = local_peer
        self._address_manager = address_manager
        self._reserve_address = reserve
        self._reserved_ips_by_service: dict[str, tuple[IPAddress, ...]] = {}
        self._unused_since: dict[str, float] = {}

    @property
    def can_allocate(self) -> bool:
        """Return whether this router has an IPAM range from which to allocate ClusterSet IPs."""
        return self._address_manager.has_ipam_range

    async def reconcile(self, needed: Collection[str], *, may_release: bool) -> None:
        """Allocate a ClusterSet IP for each service in `needed`, and release the IPs of other services.

        Without `may_release`, unused IPs are kept, because unreachable hosts may still export their services. They are
        released anyway if more than `MAX_SERVICES` services would have an IP.
        """
        now = trio.current_time()
        self._unused_since = {
            key: self._unused_since.get(key, now) for key in self._reserved_ips_by_service if key not in needed
        }
        missing = sorted(key for key in needed if key not in self._reserved_ips_by_service)
        is_leader = bool(missing or self._unused_since) and self._is_leader()
        if is_leader:
            is_full = len(self._reserved_ips_by_service) + len(missing) > MAX_SERVICES
            for key, since in self._unused_since.items():
                if is_full or (may_release and now >= since + RELEASE_DELAY_S):
                    await self.replicated_ips.put(key, None)
        await self._release_unused_ips()
        for key in missing if is_leader else ():
            with trio.fail_after(ALLOCATION_TIMEOUT_S):
                addresses = [
                    (await self._address_manager.allocate(IMPORT_OWNER_PREFIX + key, request)).ip
                    for request in self._address_manager.expand_dual_stack_requests([DEFAULT_REQUEST])
                ]
            if key not in self._reserved_ips_by_service:
                await self.replicated_ips.put(key, tuple(addresses))

    async def withdraw_allocated_ips(self) -> None:
        """Withdraw and release the ClusterSet IPs that this host allocated. Used if the router has no cluster name."""
        for key in self.gossiped_ips.published_by(self._local_peer):
            self.replicated_ips.publish(key, None)
        await self._release_unused_ips()

    def _is_leader(self) -> bool:
        return self.can_allocate and not any(
            peer.reachable and ALLOCATES in peer.features and peer.name < self._local_peer
            for peer in self._mesh.core.peers()
        )

    async def _release_unused_ips(self) -> None:
        for ident, addresses in sorted(self._address_manager.allocations_by_owner().items()):
            for address in addresses if ident.startswith(IMPORT_OWNER_PREFIX) else ():
                if address.ip not in self._reserved_ips_by_service.get(ident.removeprefix(IMPORT_OWNER_PREFIX), ()):
                    with suppress(NotFound):
                        await self._address_manager.release(ident, address.ip)

    def _update_ipam_reservations(self, keys: Sequence[str]) -> None:
        """Update the IPAM reservations after the ClusterSet IPs of the services in `keys` have changed.

        The reservations keep this host from allocating a ClusterSet IP again if it acquires the IP's range.
        """
        for key in keys:
            self._reserved_ips_by_service.pop(key, None)
            if addresses := self.gossiped_ips.get(key):
                self._reserved_ips_by_service[key] = addresses
        self._reserve_address(
            ServiceIps(
                IMPORT_OWNER_PREFIX + key,
                frozenset(self._reserved_ips_by_service.get(key, ())),
                self._local_peer in self.gossiped_ips.entries_by_peer(key),
            )
            for key in keys
        )
        self.on_changed(keys)
