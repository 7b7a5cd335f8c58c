"""Take away the IPs that a solo host has assigned, and that are in use in the network which the host has joined.

IPAM claims every IP of the solo ring from its owner. If a container, a service or an allocation on another host has the
IP, the local user loses it. A warning names the container until the container has another IP, or is detached.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from store import Store
from store.changes import Delete, Put
from weave.addresses import IPInterface, parse_ip_interface
from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.errors import NotFound
from weave.api.findings import Finding
from weave.api.text.ids import short_id
from weave.controllers.component import Component
from weave.controllers.containers.addresses import EXPOSE_OWNER_ID, AddressManager
from weave.controllers.containers.exposure import HostExposure
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.remote_endpoints import RemoteConflictChecker
from weave.ipam.core import IpamCore
from weave.logs import fields
from weave.system.reconciler import Reconciler
from weave.wire import expect_list, expect_str, pack, unpack

log = logging.getLogger("weave.containers")

TABLE = "router.lost_addresses"
"""The key is the MAC of the container's interface and the lost IP; the value is a list with the IP's remote user."""
DEBOUNCE_S = 0.1

_LostAddress = tuple[str, IPInterface]
"""The MAC of a container's interface, and the IP that the interface has lost."""


class AddressClaimController:
    """Resolves the address conflicts of a host that has left its solo ring."""

    def __init__(
        self,
        *,
        store: Store,
        allocators: Callable[[], Sequence[IpamCore]],
        address_manager: AddressManager,
        containers: AttachmentManager,
        exposure: HostExposure,
        remote_endpoints: RemoteConflictChecker,
    ) -> None:
        self._store = store
        self._allocators = allocators
        self._address_manager = address_manager
        self._containers = containers
        self._exposure = exposure
        self._remote_endpoints = remote_endpoints
        self._remote_user_by_lost_address: dict[_LostAddress, str] = {}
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
        )

    def review_claims(self) -> None:
        """Check the unconfirmed IPs again, because gossip or a reply of an owner has arrived."""
        if any(allocator.is_claiming for allocator in self._allocators()):
            self._reconciler.trigger()

    def _review_warnings(self) -> None:
        if self._remote_user_by_lost_address:
            self._reconciler.trigger()

    async def _load_lost_addresses(self) -> None:
        for key, value in (await self._store.read(TABLE)).items():
            mac, address = key.decode().split()
            user = expect_list(unpack(value), "a lost address", size=1)[0]
            self._remote_user_by_lost_address[mac, parse_ip_interface(address)] = expect_str(
                user, "a user", max_len=1024
            )

    def _warnings(self) -> Iterator[Finding]:
        for lost, user in self._remote_user_by_lost_address.items():
            if (attachment := self._disconnected_attachment(lost)) is not None:
                yield codes.ADDRESS_LOST.finding(
                    container=short_id(attachment.container), address=lost[1].ip, user=user
                )

    def _disconnected_attachment(self, lost: _LostAddress) -> ContainerAttachment | None:
        """Return the interface that has lost this IP, unless it is gone or has another IP in that subnet."""
        mac, address = lost
        for attachment in self._containers.attachments():
            if attachment.mac == mac and all(other.network != address.network for other in attachment.addresses):
                return attachment
        return None

    async def _reconcile(self) -> None:
        for allocator in self._allocators():
            for address, (owner_id, reported_user) in allocator.unconfirmed_addresses().items():
                user = (
                    self._remote_endpoints.describe_user_of(address.ip)
                    or self._address_manager.find_address_conflict.first_result(owner_id, address.ip)
                    or reported_user
                )
                if user:
                    await self._give_up(address, owner_id, user)
        for lost in [lost for lost in self._remote_user_by_lost_address if not self._disconnected_attachment(lost)]:
            await self._store.commit([Delete(TABLE, _row_key(lost))])
            del self._remote_user_by_lost_address[lost]

    async def _give_up(self, address: IPInterface, owner_id: str, user: str) -> None:
        """Remove an IP from the bridge or from its container. IPAM reports the conflict of any other allocation."""
        if owner_id == EXPOSE_OWNER_ID:
            log.warning("address conflict: removing the IP from the bridge", extra=fields(address=address, user=user))
            await self._exposure.give_up_address(address)
        for attachment in [row for row in self._containers.attachments() if address in row.addresses]:
            lost = (attachment.mac, address)
            await self._containers.recovery.remove_conflicting_address(attachment, address, f"in use by {user}")
            self._remote_user_by_lost_address[lost] = user
            with suppress(NotFound):
                await self._address_manager.release(owner_id, address.ip)
            await self._store.commit([Put(TABLE, _row_key(lost), pack([user]))])


def _row_key(lost: _LostAddress) -> bytes:
    return f"{lost[0]} {lost[1]}".encode()
