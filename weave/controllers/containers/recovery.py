"""Recover containers after a restart, including containers without a record in the state file.

The state file may be missing, or be an old backup, and so differ from the running containers. The runtime copies then
supply the current records. A container without any record keeps its addresses, unless another container has them, and
its labels are marked as unknown.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from store.changes import Change
from weave.api import codes
from weave.api.address_request import StaticIpRequest
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.api.errors import Conflict, NotFound
from weave.api.text.ids import short_id
from weave.controllers.containers.gossip.remote_endpoints import RemoteConflictChecker
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.records import (
    AttachmentRecords,
    ContainerLocks,
    Key,
    attachment_key,
    ipam_owner_id,
    mark_labels_unknown,
)
from weave.errors import EnvironmentFailure, LocalError, WeaveError
from weave.ipam.service import Reservation
from weave.logs import fields
from weave.model.addresses import IPInterface
from weave.model.containers.labels import LABELS_UNKNOWN
from weave.model.containers.withheld_labels import traefik_keys
from weave.net.datapath import Datapath
from weave.net.model import Attachment as KernelAttachment

log = logging.getLogger("weave.containers")


class ContainerRecovery:
    """Reconciles the stored attachment records with the kernel's interfaces when the router starts."""

    def __init__(
        self,
        *,
        records: AttachmentRecords,
        datapath: Datapath,
        address_manager: AddressManager,
        name_registrar: NameRegistrar,
        remote_endpoints: RemoteConflictChecker,
        container_locks: ContainerLocks,
        drop: Callable[[ContainerAttachment], Awaitable[None]],
    ) -> None:
        """`drop` is the callback that detaches a container interface and releases its addresses and names."""
        self._attachment_records = records
        self._datapath = datapath
        self._address_manager = address_manager
        self._name_registrar = name_registrar
        self._conflict_checker = remote_endpoints
        self._container_locks = container_locks
        self._remove_attachment = drop
        self._orphaned_attachments: list[ContainerAttachment] = []

    async def reconcile_after_restart(self) -> None:
        """At start-up, announce the running containers, and release the IPs of exited containers.

        The state file is updated for each running container that it lacks, or of which it has an outdated record.
        """
        stored = self._move_to_current_domain(await self._attachment_records.read_from_state_file())
        latest = self._move_to_current_domain(await self._attachment_records.read_latest_records())
        running = {(veth.container, veth.interface): veth for veth in await self._datapath.attachments()}
        current = {key: latest.get(key) or _veth_to_attachment(veth) for key, veth in sorted(running.items())}
        published = traefik_keys(key for row in latest.values() for key in row.labels)  # until the selectors are known
        self._attachment_records.set_selector_keys(self._attachment_records.selector_keys | published)
        self._attachment_records.attachments.update(stored)
        # Release first: a running container may have an IP that an old backup assigns to another container.
        for key, row in sorted(stored.items()):
            if key in current:
                await self._release_outdated_addresses(row, current[key])
            else:
                await self._remove_exited_container(row)
        for key, attachment in current.items():
            if attachment == stored.get(key):
                self._attachment_records.announce(attachment)
            else:
                await self._adopt_attachment(attachment, stored.get(key))
        await self._attachment_records.sync_tmpfs_copies(current.keys())

    def warnings(self) -> Iterator[Finding]:
        """Yield a warning with the remedy for each container whose labels are unknown."""
        for _, attachment in sorted(self._attachment_records.attachments.items()):
            if LABELS_UNKNOWN in attachment.labels:
                addresses = ", ".join(str(address.ip) for address in attachment.addresses)
                yield codes.LABELS_UNKNOWN.finding(container=short_id(attachment.container), addresses=addresses)

    def _move_to_current_domain(self, records: dict[Key, ContainerAttachment]) -> dict[Key, ContainerAttachment]:
        """Return the records with their DNS names in the current domain, which may have changed."""
        move = self._name_registrar.move_to_current_domain
        return {key: replace(record, fqdns=move(record.fqdns)) for key, record in records.items()}

    async def _release_outdated_addresses(self, stored: ContainerAttachment, current: ContainerAttachment) -> None:
        """Release the IPs and DNS names that a container has only in the state file's outdated record."""
        kept = {address.ip for address in current.addresses}
        for address in stored.addresses:
            if address.ip not in kept:
                with suppress(NotFound):
                    await self._address_manager.release(ipam_owner_id(*attachment_key(stored)), address.ip)
                await self._name_registrar.remove(stored.container, None, address.ip)
                continue
            for fqdn in sorted(set(stored.fqdns).difference(current.fqdns)):
                await self._name_registrar.remove(stored.container, fqdn, address.ip)
        addresses = tuple(address for address in stored.addresses if address.ip in kept)
        self._attachment_records.attachments[attachment_key(stored)] = replace(stored, addresses=addresses)

    async def _remove_exited_container(self, row: ContainerAttachment) -> None:
        """Clean up after a container that exited while the router was down. On failure, garbage collection retries."""
        try:
            await self._remove_attachment(row)
        except EnvironmentFailure as exc:
            log.warning(
                "cannot release the resources of a removed container; retrying",
                extra=fields(container=row.container, interface=row.interface, reason=exc),
            )

    async def _adopt_attachment(self, attachment: ContainerAttachment, stored: ContainerAttachment | None) -> None:
        """Store the current record of a running container. The state file has the record `stored`, if any."""
        unclaimed = [address for address in attachment.addresses if stored is None or address not in stored.addresses]
        stolen = [address for address in unclaimed if self._is_allocated_to_other_container(attachment, address)]
        if stolen:
            await self._remove_addresses(attachment, stolen, "the address is in use by this host or a local container")
            kept = tuple(address for address in attachment.addresses if address not in stolen)
            attachment = replace(attachment, addresses=kept)
        log.warning(
            "the state file lacks the current record of an attached container; recovering it",
            extra=fields(
                container=attachment.container,
                interface=attachment.interface,
                addresses=",".join(map(str, attachment.addresses)),
                labels="unknown" if LABELS_UNKNOWN in attachment.labels else "recovered",
            ),
        )
        names = self._prepare_dns_registration(attachment)
        await self._attachment_records.persist_and_announce(attachment, names)
        self._name_registrar.publish_committed_names(names)
        claims = tuple(address for address in unclaimed if address not in stolen)
        self._orphaned_attachments.append(replace(attachment, addresses=claims))

    def _prepare_dns_registration(self, attachment: ContainerAttachment) -> list[Change]:
        """Return the rows that register a recovered container's DNS names."""
        if not self._name_registrar.is_enabled:
            return []
        addresses = [address.ip for address in attachment.addresses]
        try:
            return self._name_registrar.prepare_registration(attachment.container, attachment.fqdns, addresses)
        except LocalError as exc:
            log.warning(
                "cannot recover the DNS names of a container", extra=fields(container=attachment.container, reason=exc)
            )
            return []

    def _is_allocated_to_other_container(self, attachment: ContainerAttachment, address: IPInterface) -> bool:
        """Return whether IPAM or an attachment record assigns this IP to a different owner on this host."""
        key = attachment_key(attachment)
        return self._address_manager.is_allocated_to_other_owner(ipam_owner_id(*key), address.ip) or any(
            address.ip == held.ip
            for other, attachment in self._attachment_records.attachments.items()
            if other != key
            for held in attachment.addresses
        )

    async def _remove_addresses(
        self, attachment: ContainerAttachment, addresses: Sequence[IPInterface], reason: object
    ) -> None:
        """Remove IP addresses from a container, because they have another user."""
        log.warning(
            "address conflict: removing the IP from a container",
            extra=fields(
                container=attachment.container,
                interface=attachment.interface,
                addresses=",".join(map(str, addresses)),
                reason=reason,
            ),
        )
        # Without a path, the datapath finds only a namespace that has a process or a mount. A forwarder's has neither.
        netns = attachment.netns if attachment.netns is not None and attachment.netns.exists() else None
        try:
            await self._datapath.remove_addresses(attachment.container, attachment.interface, netns, addresses)
        except WeaveError as exc:
            log.warning(
                "cannot remove an address from a container", extra=fields(container=attachment.container, reason=exc)
            )

    async def claim_orphaned_addresses(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Claim in IPAM the IPs of running containers that the state file lacked. May wait for IPAM to initialise.

        If another container already has one of the addresses, the unrecorded container loses that address, because
        there is no proof that weave ever assigned it.
        """
        task_status.started()
        claims: list[tuple[ContainerAttachment, IPInterface, Reservation]] = []
        for orphan, address in [(row, address) for row in self._orphaned_attachments for address in row.addresses]:
            try:  # all at once, before another request can get one of them
                claims.append(
                    (
                        orphan,
                        address,
                        self._address_manager.reserve_ip(
                            ipam_owner_id(*attachment_key(orphan)), StaticIpRequest(address)
                        ),
                    )
                )
            except WeaveError as exc:
                await self._handle_failed_claim(orphan, address, exc)
        for orphan, address, claim in claims:
            try:
                await claim.settled()
                self._conflict_checker.check_address_unused(orphan.container, address.ip)
            except WeaveError as exc:
                await self._handle_failed_claim(orphan, address, exc)

    async def _handle_failed_claim(self, orphan: ContainerAttachment, address: IPInterface, reason: WeaveError) -> None:
        """Remove the IP from the container if its IPAM claim failed with an address conflict; log any other error."""
        if isinstance(reason, Conflict):
            await self.remove_conflicting_address(orphan, address, reason)
            return
        log.error(
            "a container uses an address that this host cannot claim in IPAM",
            extra=fields(container=orphan.container, address=address, reason=reason),
        )

    async def remove_conflicting_address(
        self, orphan: ContainerAttachment, address: IPInterface, reason: Conflict | str
    ) -> None:
        """Remove a conflicting IP address from a container's interface and from its record."""
        async with self._container_locks.hold(orphan.container):
            held = self._attachment_records.attachments.get(attachment_key(orphan))
            if held is None or address not in held.addresses:
                return
            await self._remove_addresses(orphan, [address], reason)
            await self._name_registrar.remove(orphan.container, None, address.ip)
            kept = tuple(other for other in held.addresses if other != address)
            await self._attachment_records.persist_and_announce(replace(held, addresses=kept))


def _veth_to_attachment(veth: KernelAttachment) -> ContainerAttachment:
    """Return the record of a container of which only the kernel knows."""
    return mark_labels_unknown(ContainerAttachment(veth.container, veth.interface, veth.mac, veth.addresses, veth.mtu))
