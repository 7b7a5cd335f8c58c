"""Take away the IPs that this host has assigned although the network uses them, and report all other conflicts.

`address_conflicts` decides which user loses an IP. A gateway and a forwarder get another IP. A warning names a
container until the container has another IP, or is detached.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress

from store import Store
from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import THIS_HOST, Finding
from weave.api.errors import NotFound
from weave.api.text.ids import short_id
from weave.controllers.component import CheckInputs, Component
from weave.controllers.containers.gossip.remote_endpoints import (
    GossipedAddressTracker,
    RemoteConflictChecker,
    ServiceIps,
)
from weave.controllers.containers.ips.address_conflicts import AddressConflict, find_address_conflicts
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID, AddressManager
from weave.controllers.containers.ips.exposure import HostExposure
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.stored_table import InvalidRow, KeyFormat, StoredTable
from weave.ipam.core import IpamCore
from weave.logs import fields
from weave.model.addresses import IPInterface, parse_ip_interface
from weave.schema import row, text
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.containers")

DEBOUNCE_S = 0.1

_LostAddress = tuple[str, IPInterface]
"""The MAC of a container's interface, and the IP that the interface has lost."""


def _decode_key(key: bytes) -> _LostAddress:
    mac, address = key.decode().split()
    return mac, parse_ip_interface(address)


_USER = row(text(1024)).convert(lambda columns: str(columns[0]), lambda user: (user,))
_KEY: KeyFormat[_LostAddress] = (lambda lost: f"{lost[0]} {lost[1]}".encode(), _decode_key)
REMOTE_USERS = StoredTable("router.lost_addresses", _KEY, _USER.pack, _USER.unpack, InvalidRow.SKIP)


class AddressClaimController:
    """Resolves the address conflicts of a host that has left its solo ring, or was rolled back."""

    def __init__(
        self,
        *,
        store: Store,
        allocators: Callable[[], Sequence[IpamCore]],
        address_manager: AddressManager,
        containers: AttachmentManager,
        exposure: HostExposure,
        remote_endpoints: RemoteConflictChecker,
        gossiped: GossipedAddressTracker,
    ) -> None:
        self._gossiped = gossiped
        self._store = store
        self._allocators = allocators
        self._address_manager = address_manager
        self._containers = containers
        self._exposure = exposure
        self._remote_endpoints = remote_endpoints
        self._remote_user_by_lost_address: dict[_LostAddress, str] = {}
        self._had_conflicts = False
        """The last pass found a conflict, whose container may not have been attached yet."""
        self._reconciler = Reconciler(
            "address claims", self._reconcile, debounce_s=DEBOUNCE_S, impact="two containers may have the same IP"
        )

    @property
    def component(self) -> Component:
        """Return the task and the handlers that the router runs for this controller."""
        return Component(
            name="address claims",
            restore_state=self._load_lost_addresses,
            tasks=(self._reconciler.run,),
            on_peers_changed=lambda _reachable: self.review_claims(),
            on_containers_changed=self._review_warnings,
            warnings=self._warnings,
            check=CheckInputs(findings=self._warnings),
        )

    def review_claims(self) -> None:
        """Check the IPs in other hosts' ranges again, because gossip or a reply of an owner has arrived."""
        if any(allocator.unowned_addresses() for allocator in self._allocators()):
            self._reconciler.trigger()

    def set_service_ips(self, services: Iterable[ServiceIps]) -> None:
        """Reserve the IPs of these services, and check whether this host has assigned one of them to another user."""
        self._gossiped.set_service_ips(services)
        self._reconciler.trigger()

    def _find_conflicts(self) -> list[AddressConflict]:
        return [
            conflict
            for allocator in self._allocators()
            for conflict in find_address_conflicts(allocator, self._gossiped, self._remote_endpoints.describe_user_of)
        ]

    def _review_warnings(self) -> None:
        if self._remote_user_by_lost_address or self._had_conflicts:
            self._reconciler.trigger()

    async def _load_lost_addresses(self) -> None:
        self._remote_user_by_lost_address |= await REMOTE_USERS.read(self._store)

    def _warnings(self) -> Iterator[Finding]:
        for conflict in self._find_conflicts():
            if conflict.address.ip in self._gossiped.services_by_ip:  # IPAM's status has the conflicts of two endpoints
                yield codes.ADDRESS_DUPLICATE.finding(
                    THIS_HOST, address=conflict.address.ip, owner=short_id(conflict.owner_id), user=conflict.other_user
                )
        for lost, user in self._remote_user_by_lost_address.items():
            if (attachment := self._disconnected_attachment(lost)) is not None:
                yield codes.ADDRESS_LOST.finding(
                    THIS_HOST, container=short_id(attachment.container), address=lost[1].ip, user=user
                )

    def _disconnected_attachment(self, lost: _LostAddress) -> ContainerAttachment | None:
        """Return the interface that has lost this IP, unless it is gone or has another IP in that subnet."""
        mac, address = lost
        for attachment in self._containers.attachments():
            if attachment.mac == mac and all(other.network != address.network for other in attachment.addresses):
                return attachment
        return None

    async def _reconcile(self) -> None:
        conflicts = self._find_conflicts()
        self._had_conflicts = bool(conflicts)
        for conflict in conflicts:
            if conflict.must_release:
                await self._give_up(conflict.address, conflict.owner_id, conflict.other_user)
        for lost in [lost for lost in self._remote_user_by_lost_address if not self._disconnected_attachment(lost)]:
            await self._store.commit([REMOTE_USERS.delete(lost)])
            del self._remote_user_by_lost_address[lost]

    async def _give_up(self, address: IPInterface, owner_id: str, user: str) -> None:
        """Remove an IP from the bridge or from its container. Any other allocation remains a conflict."""
        if owner_id == EXPOSE_OWNER_ID:
            log.warning("address conflict: removing the IP from the bridge", extra=fields(address=address, user=user))
            await self._exposure.give_up_address(address)
        for attachment in [record for record in self._containers.attachments() if address in record.addresses]:
            lost = (attachment.mac, address)
            await self._containers.recovery.remove_conflicting_address(attachment, address, f"in use by {user}")
            self._remote_user_by_lost_address[lost] = user
            with suppress(NotFound):
                await self._address_manager.release(owner_id, address.ip)
            await self._store.commit([REMOTE_USERS.put(lost, user)])
