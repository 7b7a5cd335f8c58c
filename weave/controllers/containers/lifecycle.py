"""Attach and detach containers: addresses, interfaces, names and announcements, with rollback if a step fails.

Attachments are stored in the state file and compared with the kernel, so that a restarted router recovers its
containers. Garbage collection detaches containers whose interface no longer exists.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import replace
from functools import partial

import trio

from store import Store
from store.changes import Change
from weave.api.address_request import AddressRequest, StaticIpRequest
from weave.api.control import DEFAULT_INTERFACE, AttachSpec, ContainerAttachment, DetachSpec
from weave.api.diagnosis.findings import Finding
from weave.api.errors import Conflict, NotFound
from weave.api.text.ids import short_id
from weave.controllers.containers.admission import PolicyReadinessGate
from weave.controllers.containers.deleted_interfaces import DeletedInterfaceTracker
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.gossip.remote_endpoints import RemoteConflictChecker
from weave.controllers.containers.ips.addresses import (
    AddressManager,
    matches_address_request,
    refuse_prefix_length_mismatch,
)
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.records import (
    AttachmentRecords,
    ContainerLocks,
    attachment_key,
    attachment_to_endpoint,
    ipam_owner_id,
)
from weave.controllers.containers.recovery import ContainerRecovery
from weave.controllers.containers.rollback import rollback_on_error, shield_from_cancellation
from weave.controllers.runtime_table import RuntimeTable
from weave.ipam.service import Reservation
from weave.logs import fields
from weave.model.addresses import IPAddress, IPInterface
from weave.model.containers.labels import LABELS_UNKNOWN, Labels
from weave.model.containers.policy_labels import override_labels
from weave.model.containers.withheld_labels import check_container_labels
from weave.net.datapath import Datapath
from weave.net.model import Attachment as KernelAttachment
from weave.net.model import AttachRequest, Route, in_order
from weave.system.concurrency import run_concurrently
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.containers")

GC_RESYNC_S = 300.0
"""The kernel notifies the router of deleted devices, and of lost notifications. The resync only guards against bugs."""
GC_DEBOUNCE_S = 2.0
"""A container whose interface was deleted keeps its address and its DNS name for this long."""


class AttachmentManager:
    """Attaches and detaches the containers of this host."""

    def __init__(
        self,
        *,
        store: Store,
        datapath: Datapath,
        address_manager: AddressManager,
        name_registrar: NameRegistrar,
        endpoint_publisher: EndpointPublisher,
        admission: PolicyReadinessGate,
        remote_endpoints: RemoteConflictChecker,
        copies: RuntimeTable[ContainerAttachment],
        is_outdated: bool,
        before_attach: Callable[[ContainerAttachment], Awaitable[None]],
        after_attach: Callable[[ContainerAttachment], Awaitable[None]],
    ) -> None:
        """`is_outdated` means that the state file is new or a backup.

        `before_attach` is awaited before a container is connected, or gets more addresses. `after_attach` is awaited
        before a new container is used.
        """
        self._datapath = datapath
        self._address_manager = address_manager
        self._name_registrar = name_registrar
        self._endpoint_publisher = endpoint_publisher
        self._policy_gate = admission
        self._conflict_checker = remote_endpoints
        self._attachment_records = AttachmentRecords(store, copies, endpoint_publisher, is_outdated=is_outdated)
        self._attachments = self._attachment_records.attachments
        self._container_locks = ContainerLocks()
        self.recovery = ContainerRecovery(
            records=self._attachment_records,
            datapath=datapath,
            address_manager=address_manager,
            name_registrar=name_registrar,
            remote_endpoints=remote_endpoints,
            container_locks=self._container_locks,
            drop=self._remove_attachment,
        )
        self.garbage_collector = Reconciler(
            "containers",
            self._collect_garbage,
            impact="addresses of removed containers are not released",
            watch=datapath.links_changed,
            debounce_s=GC_DEBOUNCE_S,
            resync_s=GC_RESYNC_S,
        )
        self.deleted_interface_tracker = DeletedInterfaceTracker()
        self.attached_at_by_mac: dict[str, float] = {}
        """When each interface was attached, unless an earlier router process has attached it."""
        self._before_attach = before_attach
        self._after_attach = after_attach

    def findings(self) -> Iterable[Finding]:
        """Return a finding of `weave check` for each running container that has lost its weave interface."""
        has_interface = {attachment: self._datapath.has_host_end(*key) for key, attachment in self._attachments.items()}
        vanished = [attachment for attachment in has_interface if not has_interface[attachment]]
        return self.deleted_interface_tracker.findings(
            [attachment for attachment in has_interface if has_interface[attachment]],
            # A detach deletes the interface before the attachment.
            [attachment for attachment in vanished if not self._container_locks.is_held(attachment.container)],
        )

    def attachments(self) -> list[ContainerAttachment]:
        """Return all attachments, sorted by container and interface."""
        return [self._attachments[key] for key in sorted(self._attachments)]

    async def _collect_garbage(self) -> None:
        """Detach the containers whose interface was deleted."""
        suspects = dict(self._attachments)
        alive = {(actual.container, actual.interface): actual for actual in await self._datapath.attachments()}
        self._update_mtus({key: actual.mtu for key, actual in alive.items()})
        for key in sorted(suspects.keys() - alive.keys()):
            async with self._container_locks.hold(key[0]):
                # A link dump can miss a device, and this releases an address: also look the device up by name.
                if self._attachments.get(key) is suspects[key] and not self._datapath.has_host_end(*key):
                    log.info("container is gone", extra=fields(container=key[0], interface=key[1]))
                    self.deleted_interface_tracker.add(suspects[key])
                    await self._remove_attachment(suspects[key])

    def _update_mtus(self, mtus: Mapping[tuple[str, str], int]) -> None:
        """Update the recorded MTU of each attachment after the overlay MTU has changed."""
        for key, mtu in mtus.items():
            held = self._attachments.get(key)
            if held is not None and held.mtu != mtu:
                self._attachments[key] = replace(held, mtu=mtu)

    async def attach(self, spec: AttachSpec) -> ContainerAttachment:
        """Attach a container to the network; undo all steps if one fails or the request is cancelled.

        The IP allocation and the attachment are written to disk while the kernel creates the interface. The container
        is announced, and its runtime gets the result, only after the writes have finished and the interface exists.
        """
        self._address_manager.refuse_reserved_owner_id(spec.container)
        async with self._container_locks.hold(spec.container), rollback_on_error() as undo:
            before = await self._find_attachment(spec)
            if before is not None:
                _refuse_mac_or_mtu_change(spec, before)
            reserved = self._reserve_addresses(spec, before, undo)
            addresses = [reservation.decided or await reservation.settled() for reservation in reserved]
            gateway = (
                await self._address_manager.ensure_bridge_ip()
                if spec.default_route or self._name_registrar.is_enabled
                else None
            )
            request = _build_attach_request(spec, before, addresses, gateway)
            if request.gateway is not None:
                request = replace(
                    request,
                    optional_routes=(
                        *request.optional_routes,
                        *self._address_manager.dual_stack_default_routes(request),
                    ),
                )
            planned = self._build_attachment_record(spec, before, request, gateway)
            if before is None:
                self._refuse_duplicate_mac(spec, planned.mac)
            self._endpoint_publisher.check_publishable(attachment_to_endpoint(planned))
            names = self._prepare_dns_registration(planned)
            await self._before_attach(planned)
            veth_pair: list[KernelAttachment] = []
            undo.push_async_callback(self._roll_back_record, planned, before, names)
            await run_concurrently(
                partial(self._attachment_records.write, planned, names),
                partial(self._attach_interface, request, before, veth_pair, undo),
            )
            for reservation in reserved:
                await reservation.settled()
            attachment = replace(
                planned,
                mac=veth_pair[0].mac,
                mtu=veth_pair[0].mtu,
                addresses=veth_pair[0].addresses,
                already_routed_subnets=tuple(route.destination for route in veth_pair[0].left_out),
            )
            if (attachment.mac, attachment.mtu, attachment.addresses) != (planned.mac, planned.mtu, planned.addresses):
                self._endpoint_publisher.check_publishable(attachment_to_endpoint(attachment))
                await self._attachment_records.write(attachment, names)
            if before is None:  # another container may have taken the same MAC in the meantime
                self._refuse_duplicate_mac(spec, attachment.mac)
            undo.callback(self._roll_back_endpoint_gossip, attachment, before, names)
            self._attachment_records.announce(attachment)
            self._name_registrar.publish_committed_names(names)
            await self._policy_gate.wait_for_policy(attachment.container, [address.ip for address in addresses])
            await self._after_attach(attachment)
            if before is None:
                self.attached_at_by_mac[attachment.mac] = trio.current_time()
        if before is None or before.addresses != attachment.addresses:
            log.info(
                "attached",
                extra=fields(
                    container=spec.container,
                    interface=spec.interface,
                    mac=attachment.mac,
                    addresses=",".join(map(str, attachment.addresses)),
                ),
            )
        return replace(attachment, addresses=tuple(addresses))

    async def _find_attachment(self, spec: AttachSpec) -> ContainerAttachment | None:
        """Return the requested interface's attachment, or None if it is not attached.

        With `spec.fail_if_exists`, an attachment is never returned: raise `Conflict` if its interface still exists in
        the kernel, and delete the attachment if its interface is gone.
        """
        before = self._attachments.get((spec.container, spec.interface))
        if before is None or not spec.fail_if_exists:
            return before
        await self.refuse_if_attached(spec.container, spec.interface)
        await self._remove_attachment(before)
        return None

    async def refuse_if_attached(self, container: str, interface: str) -> None:
        """Raise `Conflict` if this interface is already attached and still exists in the kernel."""
        key = (container, interface)
        if key in self._attachments and any(
            key == (actual.container, actual.interface) for actual in await self._datapath.attachments()
        ):
            raise Conflict(f"{interface} of container {short_id(container)} is already attached; detach it first")

    def _reserve_addresses(
        self, spec: AttachSpec, existing: ContainerAttachment | None, undo: AsyncExitStack
    ) -> list[Reservation]:
        """Reserve the requested addresses. Newly reserved addresses are released if a later step fails."""
        owner_id = ipam_owner_id(spec.container, spec.interface)
        known = {*self._address_manager.lookup(owner_id, None), *(() if existing is None else existing.addresses)}
        requests = self._address_manager.expand_dual_stack_requests(spec.address_requests)
        refuse_prefix_length_mismatch(requests, known)
        reserved = []
        for request in requests:
            reserved.append(self._address_manager.reserve_ip(owner_id, request))
            undo.push_async_callback(self._address_manager.cancel_reservation, owner_id, reserved[-1], frozenset(known))
        return reserved

    def _build_attachment_record(
        self,
        spec: AttachSpec,
        existing: ContainerAttachment | None,
        request: AttachRequest,
        gateway: IPInterface | None,
    ) -> ContainerAttachment:
        """Build the attachment record for a request.

        If the interface is already attached, its record `existing` supplies the existing DNS names, labels and network.
        This method does not check whether the request conflicts with `existing`.
        """
        mac, mtu = self._datapath.plan_interface(request)
        own = () if spec.fqdns or spec.default_fqdn is None else (spec.default_fqdn,)
        names, labels, network = (
            (own, {}, None) if existing is None else (existing.fqdns, existing.all_labels, existing.network)
        )
        attachment = ContainerAttachment(
            container=spec.container,
            interface=spec.interface,
            mac=mac,
            addresses=request.addresses,
            mtu=mtu,
            netns=spec.netns,
            gateway=gateway.ip if gateway is not None else None,
            fqdns=tuple(sorted({*spec.fqdns, *names})),
            network=spec.network or network,
            network_name=spec.network_name or ("" if existing is None else existing.network_name),
        )
        return self._attachment_records.with_labels(attachment, _merge_labels(labels, spec.labels))

    def _refuse_duplicate_mac(self, spec: AttachSpec, mac: str) -> None:
        """Raise `Conflict` if another interface already has this MAC.

        Interfaces on other hosts are checked only if the caller chose the MAC. A MAC that weave generates is unique,
        because it is derived from the peer name, the container and the interface name.
        """
        if mac == self._datapath.bridge_mac:
            raise Conflict(f"{mac} is the MAC of this host's bridge; choose another with --mac")
        other = self._endpoint_publisher.find_interface_by_mac(mac)
        if other is not None and other != (spec.container, spec.interface):
            raise Conflict(
                f"{mac} is the MAC of {other[1]} of container {short_id(other[0])}; choose another with --mac"
            )
        if spec.mac is not None:
            self._conflict_checker.check_mac_unused(mac)

    def move_names_to_current_domain(self, spec: AttachSpec) -> AttachSpec:
        """Return a stored attach request with its DNS names in the current domain, which may have changed."""
        return replace(spec, fqdns=self._name_registrar.move_to_current_domain(spec.fqdns))

    def _prepare_dns_registration(self, attachment: ContainerAttachment) -> list[Change]:
        return (
            []
            if not attachment.fqdns
            else self._name_registrar.prepare_registration(
                attachment.container, attachment.fqdns, [address.ip for address in attachment.addresses]
            )
        )

    async def _roll_back_record(
        self, planned: ContainerAttachment, existing: ContainerAttachment | None, names: Sequence[Change]
    ) -> None:
        """Roll back a failed attach in the state file: restore or delete the attachment; delete its new DNS names."""
        withdrawn = self._name_registrar.prepare_deregistration(names)
        if existing is None:
            await self._attachment_records.delete(planned, withdrawn)
        else:
            await self._attachment_records.write(existing, withdrawn)

    async def _attach_interface(
        self,
        request: AttachRequest,
        existing: ContainerAttachment | None,
        veth_pair: list[KernelAttachment],
        undo: AsyncExitStack,
    ) -> None:
        """Create the container's interface, or add addresses to the existing interface. Register the rollback."""
        veth_pair.append(await self._datapath.attach(request))
        if existing is None:
            undo.push_async_callback(self._datapath.detach, request.container, request.interface)
            return
        new = [address for address in request.addresses if address not in existing.addresses]
        undo.push_async_callback(
            self._datapath.remove_addresses, request.container, request.interface, request.netns, new
        )

    def _roll_back_endpoint_gossip(
        self, attachment: ContainerAttachment, existing: ContainerAttachment | None, names: Sequence[Change]
    ) -> None:
        """Withdraw a failed attachment's endpoint and DNS names from gossip; restore the earlier attachment, if any."""
        self._name_registrar.publish_committed_names(self._name_registrar.prepare_deregistration(names))
        if existing is None:
            self._attachments.pop(attachment_key(attachment), None)
            self._endpoint_publisher.withdraw(attachment.mac, *attachment_key(attachment))
            return
        self._attachment_records.announce(existing)

    async def detach(self, spec: DetachSpec) -> list[IPInterface]:
        """Detach a container, or remove some of its addresses; return the removed addresses."""
        self._address_manager.refuse_reserved_owner_id(spec.container)
        async with self._container_locks.hold(spec.container):
            removed: list[IPInterface] = []
            self.deleted_interface_tracker.forget_interfaces_of(container=spec.container)
            for key in sorted(key for key in self._attachments if key[0] == spec.container):
                if spec.interface in (None, key[1]):
                    removed += await self._detach_interface(self._attachments[key], spec.address_requests)
            if not removed and not spec.address_requests:
                await self._remove_unrecorded_attachments(spec.container, spec.interface)
            return removed

    async def change_container_id(self, container: str, interface: str, new_container: str, labels: Labels) -> None:
        """Give an attached interface the container id `new_container` and that container's labels.

        The IPs stay the same.
        """
        async with self._container_locks.hold(container), self._container_locks.hold(new_container):
            held = self._attachments.get((container, interface))
            if held is None:
                return
            renamed = self._attachment_records.with_labels(
                replace(held, container=new_container), check_container_labels(labels)
            )
            with shield_from_cancellation(f"renaming container {short_id(container)}"):
                await self._datapath.rename(container, interface, new_container)
                await self._release_addresses(container, interface)
                for address in held.addresses:
                    await self._address_manager.allocate(
                        ipam_owner_id(new_container, interface), StaticIpRequest(address)
                    )
                # The announcement replaces the endpoint of this MAC. After a withdrawal, egress rules would not apply.
                await self._attachment_records.persist_and_announce(renamed)
                self._attachments.pop((container, interface), None)  # before the announcement triggers any controller
                await self._attachment_records.delete(held)

    async def set_labels(self, container: str, interface: str, labels: Labels) -> None:
        """Replace the labels of an interface, if it is attached."""
        async with self._container_locks.hold(container):
            attachment = self._attachments.get((container, interface))
            if attachment is not None and attachment.all_labels != labels:
                relabelled = self._attachment_records.with_labels(attachment, check_container_labels(labels))
                self._endpoint_publisher.check_publishable(attachment_to_endpoint(relabelled))
                await self._attachment_records.persist_and_announce(relabelled)

    @property
    def selector_keys(self) -> frozenset[str]:
        """Return the keys of Traefik's labels that are not withheld."""
        return self._attachment_records.selector_keys

    def set_selector_keys(self, keys: frozenset[str]) -> None:
        """Replace these keys at once. An attach holds its container's lock while it waits for the selecting policy."""
        self._attachment_records.set_selector_keys(keys)

    async def store_public_labels(self) -> None:
        """Store which labels `set_selector_keys` has made public, for a restart and for an earlier release."""
        records = self._attachment_records
        for key in sorted(records.unstored_keys):
            async with self._container_locks.hold(key[0]):
                if (attachment := self._attachments.get(key)) is not None:
                    await records.write(attachment)
                if self._attachments.get(key) is attachment:
                    records.unstored_keys.discard(key)

    async def remove_stored_dns_names(self, container: str | None, fqdn: str | None, address: IPAddress | None) -> None:
        """Remove DNS names from the attachment records, so that the names are not registered again.

        The arguments select the names to remove. An argument of None matches any value.
        """
        for key in sorted(self._attachments):
            if container not in (None, key[0]):
                continue
            async with self._container_locks.hold(key[0]):
                attachment = self._attachments.get(key)
                if attachment is None or address not in (
                    None,
                    *(interface_address.ip for interface_address in attachment.addresses),
                ):
                    continue
                kept = tuple(
                    name for name in attachment.fqdns if not self._name_registrar.matches_fqdn_filter(name, fqdn)
                )
                if kept != attachment.fqdns:
                    await self._attachment_records.persist_and_announce(replace(attachment, fqdns=kept))

    async def _detach_interface(
        self, attachment: ContainerAttachment, requests: Sequence[AddressRequest]
    ) -> list[IPInterface]:
        removed = [
            address
            for address in attachment.addresses
            if not requests or matches_address_request(address, requests, self._address_manager.default_subnets)
        ]
        kept = tuple(address for address in attachment.addresses if address not in removed)
        if kept:
            await self._remove_addresses(attachment, kept, removed)
        else:
            await self._remove_attachment(attachment)
        return removed

    async def _remove_addresses(
        self, attachment: ContainerAttachment, kept: tuple[IPInterface, ...], removed: Sequence[IPInterface]
    ) -> None:
        """Remove some IPs from an attachment. The removal is shielded from cancellation."""
        container, interface = attachment_key(attachment)
        with shield_from_cancellation(f"the removal of addresses from {interface} of container {short_id(container)}"):
            await self._datapath.remove_addresses(container, interface, attachment.netns, removed)
            for address in dict.fromkeys(interface_address.ip for interface_address in removed):
                if all(address != interface_address.ip for interface_address in kept):
                    await self._release_addresses(container, interface, address)
                    await self._name_registrar.remove(container, None, address)
            await self._attachment_records.persist_and_announce(replace(attachment, addresses=kept))

    async def _remove_attachment(self, attachment: ContainerAttachment) -> None:
        """Remove one attachment completely, even if the request is cancelled.

        The attachment record is deleted last, so that a failed detach can be retried. Removing a container's last
        interface also removes all of the container's DNS names, including names that a user added.
        """
        container, interface = attachment_key(attachment)
        with shield_from_cancellation(f"the removal of {interface} of container {short_id(container)}"):
            await self._datapath.detach(container, interface)
            self._endpoint_publisher.withdraw(attachment.mac, container, interface)
            await self._release_addresses(container, interface)
            is_last = not any(other != (container, interface) for other in self._attachments if other[0] == container)
            names = self._name_registrar.prepare_container_removal(
                container, None if is_last else [address.ip for address in attachment.addresses]
            )
            await self._attachment_records.delete(attachment, names)
            self._name_registrar.publish_committed_names(names)
            self._attachments.pop((container, interface), None)
            self.attached_at_by_mac.pop(attachment.mac, None)

    async def _remove_unrecorded_attachments(self, container: str, interface: str | None) -> None:
        """Remove a container's interfaces and IPs that the state file does not list, as after a failed rollback."""
        with shield_from_cancellation(f"the removal of container {short_id(container)}"):
            # runtimes repeat DEL, and listing all devices takes long
            may_exist = interface is None or self._datapath.has_host_end(container, interface)
            left = {
                actual.interface
                for actual in (await self._datapath.attachments() if may_exist else ())
                if actual.container == container and interface in (None, actual.interface)
            }
            for leftover in sorted(left):
                await self._datapath.detach(container, leftover)
            for leftover in sorted({*left, interface or DEFAULT_INTERFACE}):
                await self._release_addresses(container, leftover)

    async def _release_addresses(self, container: str, interface: str, address: IPAddress | None = None) -> None:
        with suppress(NotFound):
            await self._address_manager.release(ipam_owner_id(container, interface), address)


def _merge_labels(present: Labels, added: Labels) -> dict[str, str]:
    """Add labels to those of a container. The added labels replace the mark of unknown labels."""
    kept = {key: value for key, value in present.items() if key != LABELS_UNKNOWN or not added}
    return check_container_labels(override_labels(kept, added))


def _refuse_mac_or_mtu_change(spec: AttachSpec, existing: ContainerAttachment) -> None:
    """Raise `Conflict` if the request asks for a different MAC or MTU than the attached interface has."""
    if spec.mac is not None and spec.mac.lower() != existing.mac:
        raise Conflict(
            f"{spec.interface} of container {short_id(spec.container)} is attached with the MAC "
            f"{existing.mac}; detach it first to change the MAC"
        )
    if spec.mtu is not None and spec.mtu != existing.mtu:
        raise Conflict(
            f"{spec.interface} of container {short_id(spec.container)} is attached with an MTU of "
            f"{existing.mtu}; detach it first to change the MTU"
        )


def _build_attach_request(
    spec: AttachSpec,
    existing: ContainerAttachment | None,
    addresses: Sequence[IPInterface],
    gateway: IPInterface | None,
) -> AttachRequest:
    """Build the datapath's attach request, with the container's current and new addresses."""
    held = () if existing is None else existing.addresses
    return AttachRequest(
        container=spec.container,
        netns=spec.netns,
        interface=spec.interface,
        addresses=in_order([*held, *addresses]),
        mac=spec.mac if existing is None else existing.mac,
        mtu=spec.mtu,
        multicast_route=spec.multicast_route,
        hairpin=spec.hairpin,
        waits_as=spec.temporary_ifname,
        gateway=gateway.ip if gateway is not None and spec.default_route else None,
        routes=tuple(Route(*route) for route in spec.routes),
        optional_routes=tuple(Route(*route) for route in spec.routes_if_absent),
    )
