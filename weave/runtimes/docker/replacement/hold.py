"""Let the new connections of a replica wait, from the drain of its old container until its successor is ready.

    SYNs         `bridge weave_syn_hold` drops them, and the client repeats them
    ARP, NDP     a placeholder answers: an empty network namespace with the old container's IPs and labels
    DNS          the names stay registered under an owner of their own, because the IPs change their attachment twice
    backends     sites and services keep the old container as a last resort, like a paused container

The Docker driver takes each IP from the placeholder when the successor asks for it. A hold does not outlast the router:
the placeholder's namespace ends with the process, and the elements of the table have a timeout.
"""

import logging
import os
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from math import inf
from pathlib import Path

import trio

from store import Store
from store.changes import Change
from weave.api.address_request import AddressRequest, DynamicIpRequest, StaticIpRequest
from weave.api.control import AttachSpec, ContainerAttachment, DetachSpec
from weave.api.replacements import MAX_HOLD_S, PLACEHOLDER_PREFIX
from weave.api.text.ids import short_id
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.containers.runtime_containers import HeldContainer, Unready
from weave.net.host.namespace import new_namespace
from weave.nft import runner as nft
from weave.nft.hooks import SYN_HOLD
from weave.nft.managed import ADVICE
from weave.nft.table import table_deletion_script, table_replacement_script
from weave.runtimes.docker.replacement.handover import Handover
from weave.runtimes.docker.replacement.ruleset import syn_hold_table
from weave.runtimes.docker.replacement.state import Replacement
from weave.system.concurrency import poll_until

log = logging.getLogger("weave.docker")

DETACH_POLL_S = 0.02
ATTACH_TIMEOUT_S = 10.0


class HoldRegistry:
    """Applies the holds of this host to the kernel, and to DNS, sites and services."""

    def __init__(self, store: Store, handover: Handover, names: NameRegistrar, inventory: RuntimeInventory) -> None:
        self.handover = handover
        self.names = names
        self.holds: list[Hold] = []
        self._store = store
        self._inventory = inventory
        self._lock = trio.Lock()

    def publish(self) -> None:
        """Report the held containers, and put all containers of a hold on standby."""
        self._inventory.set_held_containers({hold.container: hold.describe() for hold in self.holds})
        standby = (container for hold in self.holds for container in hold.list_standby())
        self._inventory.set_unready_containers("holds", dict.fromkeys(standby, Unready.STANDBY))

    async def load_table(self) -> None:
        """Drop the SYNs to the IPs of all holds. The table exists only while it has an IP."""
        async with self._lock:
            now = trio.current_time()
            remaining_s = {ip: hold.deadline - now for hold in self.holds for ip in hold.dropped_ips}
            script = (
                table_replacement_script(syn_hold_table(remaining_s))
                if remaining_s
                else table_deletion_script(SYN_HOLD)
            )
            await nft.load(script, None, f"update the nftables table {SYN_HOLD}", ADVICE)

    async def change_names(self, changes: Sequence[Change]) -> None:
        """Store and publish changes of DNS names."""
        if changes:
            await self._store.commit(changes)
            self.names.publish_committed_names(changes)

    async def release_ip(self, ip: IPAddress) -> None:
        """Take an IP from the placeholder that has it, if any."""
        for row in self.handover.containers.attachments():
            requests = tuple(StaticIpRequest(address) for address in row.addresses if address.ip == ip)
            if requests and row.container.startswith(PLACEHOLDER_PREFIX):
                await self.handover.containers.detach(DetachSpec(row.container, row.interface, requests))


class Hold:
    """The hold of one replacement."""

    def __init__(self, registry: HoldRegistry, get_replacement: Callable[[], Replacement]) -> None:
        self.container = get_replacement().old
        self.deadline = inf
        self.dropped_ips: set[IPAddress] = set()
        self._registry = registry
        self._handover = registry.handover
        self._get_replacement = get_replacement
        self._placeholder = PLACEHOLDER_PREFIX + short_id(self.container)
        self._name_owner = f"{self._placeholder}:names"
        self._attachments: list[ContainerAttachment] = []
        """The old container's interfaces at the start of the hold."""
        self._backend_ips: dict[IPAddress, IPAddress] = {}
        self._is_admitting = False
        self._has_begun = trio.Event()
        self._has_adopted_ips = trio.Event()
        self._scope = trio.CancelScope()
        self._netns: Path | None = None
        self._descriptors = ExitStack()
        self._end_lock = trio.Lock()

    @property
    def is_active(self) -> bool:
        """Return whether the hold has begun, and has neither ended nor expired."""
        return self in self._registry.holds

    @property
    def diverted_ips(self) -> list[IPAddress]:
        """Return the IPs from `divert_backends`, which the successor must get as its primary IPs."""
        return [target for own, target in self._backend_ips.items() if target != own]

    def describe(self) -> HeldContainer:
        """Return what DNS, sites and services need."""
        standby_ips = () if self._is_admitting else (*self._list_old_ips(), *self.diverted_ips)
        return HeldContainer(dict(self._backend_ips), frozenset(standby_ips))

    def list_standby(self) -> list[str]:
        """Return the containers that get no requests while another replica serves."""
        successor = "" if self._is_admitting else self._get_replacement().new
        return [*filter(None, (self.container, self._placeholder, successor))]

    def _list_old_ips(self) -> list[IPAddress]:
        return [address.ip for attachment in self._attachments for address in attachment.addresses]

    async def begin(self, primary_ips: Collection[IPAddress]) -> None:
        """Keep the old container's names and backends, and prefer other replicas. No SYN is dropped yet."""
        self._attachments = self._handover.list_attachments(self.container)
        if not self._attachments or self._has_begun.is_set():
            return
        self._backend_ips = {ip: ip for ip in primary_ips if ip in self._list_old_ips()}
        self._registry.holds.append(self)
        self._has_begun.set()
        self._registry.publish()
        if self._registry.names.is_enabled:
            await self._retain_names()

    async def _retain_names(self) -> None:
        names, store = self._registry.names, self._handover.networks.previous_addresses
        unlisted = store.find_unlisted_ips(attachment.addresses for attachment in self._attachments)
        # Without a ready replica, DNS names all IPs, but the successor does not get an IP from two updates ago.
        changes = names.prepare_container_removal(self.container, [*unlisted - self._list_kept_ips()])
        for attachment in self._attachments:
            listed = [address.ip for address in attachment.addresses if address.ip not in unlisted]
            changes += names.prepare_registration(self._name_owner, attachment.fqdns, listed)
        await self._registry.change_names(changes)

    def _list_kept_ips(self) -> set[IPAddress]:
        previous = self._handover.networks.previous_addresses.list_previous_ips(self._get_replacement().name)
        return {*previous, *self._backend_ips}

    async def divert_backends(self) -> None:
        """Give sites and services new IPs, at which SYNs wait. Only that ends a proxy's keep-alive connections."""
        diverted = {}
        for attachment in self._attachments:
            for own in attachment.addresses:
                if own.ip in self._backend_ips:
                    added = await self._attach(attachment, DynamicIpRequest(own.network))
                    diverted[own.ip] = next(row.ip for row in added.addresses if row.network == own.network)
        await self._drop_syns(diverted.values())
        self._backend_ips = diverted
        self._registry.publish()

    async def drop_syns(self) -> None:
        """Let new connections to the old container's IPs wait."""
        await self._drop_syns(self._list_old_ips())

    async def _drop_syns(self, ips: Collection[IPAddress]) -> None:
        if self.is_active:
            self.deadline = self._scope.deadline = min(self.deadline, trio.current_time() + MAX_HOLD_S)
            self.dropped_ips.update(ips)
            await self._registry.load_table()

    async def _attach(self, old: ContainerAttachment, request: AddressRequest) -> ContainerAttachment:
        """Add an IP to the placeholder. With the old container's labels, the same policies apply."""
        if self._netns is None:
            descriptor = new_namespace()
            self._descriptors.callback(os.close, descriptor)
            self._netns = Path(f"/proc/{os.getpid()}/fd/{descriptor}")
        spec = AttachSpec(
            container=self._placeholder,
            netns=self._netns,
            interface=old.interface,
            address_requests=(request,),
            multicast_route=False,
            labels=old.all_labels,
            network_name=old.network_name,
        )
        with trio.move_on_after(ATTACH_TIMEOUT_S):
            return await self._handover.containers.attach(spec)
        raise EnvironmentFailure(f"timed out waiting for an IP at which connections to {old.network_name} can wait")

    async def run(self) -> None:
        """Give the placeholder the IPs of the stopped container, and end the hold at its deadline."""
        with self._scope:
            await self._has_begun.wait()
            await poll_until(lambda: not self._handover.list_attachments(self.container), DETACH_POLL_S)
            await self._adopt_ips()
            await trio.sleep_forever()
        if self.is_active:
            log.warning("the hold has expired before a successor is ready", extra=fields(container=self.container))
            await self.end()

    async def _adopt_ips(self) -> None:
        kept = self._list_kept_ips()
        for attachment in self._attachments:
            for address in (address for address in attachment.addresses if address.ip in kept):
                try:
                    await self._attach(attachment, StaticIpRequest(address))
                except WeaveError as exc:
                    log.warning("cannot answer ARP during a hold", extra=fields(address=address, reason=exc))
        self._has_adopted_ips.set()

    async def wait_until_adopted(self) -> None:
        """Wait until the placeholder takes no further IP, for which the successor would compete."""
        with trio.move_on_after(ATTACH_TIMEOUT_S):
            await poll_until(lambda: self._has_adopted_ips.is_set() or not self.is_active, DETACH_POLL_S)

    async def admit_syns(self) -> None:
        """Let connections reach the successor. The names and the backends stay until `end`."""
        self._is_admitting = True
        self.dropped_ips.clear()
        self._registry.publish()
        await self._registry.load_table()

    async def end(self) -> None:
        """Remove all that the hold has created, also in an earlier router process. A repetition changes nothing."""
        async with self._end_lock:
            if self.is_active:
                self._registry.holds.remove(self)
                self._registry.publish()
            self._scope.cancel()
            try:
                await self._handover.containers.detach(DetachSpec(self._placeholder))
                await self._registry.load_table()
                await self._registry.change_names(
                    self._registry.names.prepare_container_removal(self._name_owner, None)
                )
            except WeaveError as exc:
                log.warning("cannot clean up after a hold", extra=fields(container=self.container, reason=exc))
            self._netns = None
            self._descriptors.close()
