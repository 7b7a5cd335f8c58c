"""Recover containers after a restart, including containers without a record in the state file.

The state file may be missing, or be an old backup, and so differ from the running containers. A container on the bridge
keeps its addresses, unless another container has them.
"""

import logging
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

import trio

from weave.addresses import IPInterface
from weave.api.address_request import SpecificAddress
from weave.api.control import ContainerAttachment
from weave.api.errors import Conflict
from weave.controllers.containers.addresses import AddressManager
from weave.controllers.containers.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.records import ContainerLocks, Records, attachment_key, endpoint_of, ident_of
from weave.controllers.containers.remote_endpoints import RemoteEndpoints
from weave.errors import EnvironmentFailure, WeaveError
from weave.ipam import Reservation
from weave.logs import fields
from weave.net import Datapath

log = logging.getLogger("weave.containers")


class Recovery:
    """Reconciles the stored attachment records with the kernel's interfaces when the router starts."""

    def __init__(
        self,
        *,
        records: Records,
        datapath: Datapath,
        address_manager: AddressManager,
        endpoint_publisher: EndpointPublisher,
        remote_endpoints: RemoteEndpoints,
        container_locks: ContainerLocks,
        drop: Callable[[ContainerAttachment], Awaitable[None]],
    ) -> None:
        """`drop` is the callback that detaches a container interface and releases its addresses and names."""
        self._records = records
        self._datapath = datapath
        self._address_manager = address_manager
        self._endpoint_publisher = endpoint_publisher
        self._remote_endpoints = remote_endpoints
        self._container_locks = container_locks
        self._drop = drop
        self._orphans: list[ContainerAttachment] = []

    async def recover(self) -> None:
        """At start-up, announce the running containers, and release the IPs of exited containers.

        A running container that the state file lacks is added to the state file.
        """
        remembered = await self._records.stored()
        alive = {(found.container, found.interface): found for found in await self._datapath.attachments()}
        self._records.attached.update(remembered)
        for key, found in sorted(alive.items()):
            if key in remembered:
                self._endpoint_publisher.announce(endpoint_of(remembered[key]))
            else:
                await self._adopt(
                    ContainerAttachment(
                        container=found.container,
                        interface=found.interface,
                        mac=found.mac,
                        addresses=found.addresses,
                        mtu=found.mtu,
                    )
                )
        for key in sorted(remembered.keys() - alive.keys()):
            await self._drop_stale(remembered[key])

    async def _drop_stale(self, row: ContainerAttachment) -> None:
        """Clean up after a container that exited while the router was down. On failure, garbage collection retries."""
        try:
            await self._drop(row)
        except EnvironmentFailure as exc:
            log.warning(
                "cannot release the resources of a removed container; retrying",
                extra=fields(container=row.container, interface=row.interface, reason=exc),
            )

    async def _adopt(self, found: ContainerAttachment) -> None:
        """Add a running container to the state file. The container is missing because the file was lost or replaced."""
        stolen = [address for address in found.addresses if self._is_held_by_another(found, address)]
        if stolen:
            await self._remove_addresses(found, stolen, "the address is in use by this host or a local container")
            found = replace(found, addresses=tuple(item for item in found.addresses if item not in stolen))
        log.warning(
            "found an attached container that the state file lacks; claiming its IPs in IPAM",
            extra=fields(
                container=found.container, interface=found.interface, addresses=",".join(map(str, found.addresses))
            ),
        )
        await self._records.save(found)
        self._orphans.append(found)

    def _is_held_by_another(self, found: ContainerAttachment, address: IPInterface) -> bool:
        """Return whether IPAM or an attachment record assigns this IP to a different owner on this host."""
        key = attachment_key(found)
        return self._address_manager.is_held_by_another(ident_of(*key), address.ip) or any(
            address.ip == held.ip
            for other, attachment in self._records.attached.items()
            if other != key
            for held in attachment.addresses
        )

    async def _remove_addresses(
        self, found: ContainerAttachment, addresses: Sequence[IPInterface], reason: object
    ) -> None:
        """Remove conflicting IP addresses from a container that has no record in the state file."""
        log.warning(
            "address conflict: removing the IP from a container that is not recorded in the state file",
            extra=fields(
                container=found.container,
                interface=found.interface,
                addresses=",".join(map(str, addresses)),
                reason=reason,
            ),
        )
        try:
            await self._datapath.remove_addresses(found.container, found.interface, None, addresses)
        except EnvironmentFailure as exc:
            log.warning(
                "cannot remove an address from a container", extra=fields(container=found.container, reason=exc)
            )

    async def claim_orphans(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Claim in IPAM the IPs of running containers that the state file lacked. May wait for IPAM to initialise.

        If another container already has one of the addresses, the unrecorded container loses that address, because
        there is no proof that weave ever assigned it.
        """
        task_status.started()
        claims: list[tuple[ContainerAttachment, IPInterface, Reservation]] = []
        for orphan, address in [(each, address) for each in self._orphans for address in each.addresses]:
            try:  # all at once, before another request can get one of them
                claims.append(
                    (
                        orphan,
                        address,
                        self._address_manager.reserve(ident_of(*attachment_key(orphan)), SpecificAddress(address)),
                    )
                )
            except WeaveError as exc:
                await self._handle_failed_claim(orphan, address, exc)
        for orphan, address, claim in claims:
            try:
                await claim.settled()
                self._remote_endpoints.refuse_address(orphan.container, address.ip)
            except WeaveError as exc:
                await self._handle_failed_claim(orphan, address, exc)

    async def _handle_failed_claim(self, orphan: ContainerAttachment, address: IPInterface, reason: WeaveError) -> None:
        """Remove the IP from the container if its IPAM claim failed with an address conflict; log any other error."""
        if isinstance(reason, Conflict):
            await self._release_conflicting(orphan, address, reason)
            return
        log.error(
            "a container uses an address that this host cannot claim in IPAM",
            extra=fields(container=orphan.container, address=address, reason=reason),
        )

    async def _release_conflicting(self, orphan: ContainerAttachment, address: IPInterface, reason: Conflict) -> None:
        """Remove a conflicting IP address from a recovered container's interface and from its record."""
        async with self._container_locks.hold(orphan.container):
            held = self._records.attached.get(attachment_key(orphan))
            if held is None or address not in held.addresses:
                return
            await self._remove_addresses(orphan, [address], reason)
            await self._records.save(replace(held, addresses=tuple(item for item in held.addresses if item != address)))
