"""Manage the host's IP addresses in the overlay network: `weave expose`, `weave hide`, and the bridge's gateway IP.

When the first container is attached, the bridge gets an IP from the container range. Containers use that IP as their
DNS server and gateway. `weave expose` adds IPs, a DNS name, and masquerading for traffic that leaves the overlay
network. Exposed IPs are stored, and restored when the router restarts.

An *outbound gateway* is a masqueraded IP for Podman and for Docker's IPv6. Unlike `weave expose`, it opens nothing.
A *VIP gateway* is an IP from which the host reaches the containers of external IPs and egress IPs. It has no SNAT or
firewall rules of its own. One IP can serve several of these purposes, and stays until the last one ends.
"""

import logging
from collections.abc import Collection, Iterable, Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from enum import Enum

import trio

from store import Store
from store.changes import Change, Delete, Put
from weave.api.address_request import AddressRequest, DynamicIpRequest, StaticIpRequest
from weave.api.errors import NotFound
from weave.controllers.containers.gossip.endpoint_publisher import EndpointPublisher
from weave.controllers.containers.gossip.remote_endpoints import RemoteConflictChecker
from weave.controllers.containers.ips.addresses import (
    EXPOSE_OWNER_ID,
    AddressManager,
    matches_address_request,
    refuse_prefix_length_mismatch,
)
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.rollback import rollback_on_error
from weave.controllers.stored_table import InvalidRow, StoredTable
from weave.errors import EnvironmentFailure, LocalError
from weave.hooks import Hook, QueryHook
from weave.ipam.service import Reservation
from weave.logs import fields
from weave.model.addresses import IPInterface, IPNetwork, parse_ip_interface
from weave.net.datapath import Datapath
from weave.net.model import Endpoint
from weave.wire import expect_bool, expect_map, pack, unpack

log = logging.getLogger("weave.exposure")

TABLE = "router.exposed"
OUTBOUND_TABLE = "router.outbound_gateways"
VIP_TABLE = "router.vip_gateways"
DEDICATED = b"dedicated"
"""The value in `VIP_TABLE` for an IP that was allocated for the gateway, and has not become the primary IP since."""
REPLACE_TIMEOUT_S = 10.0
"""How long to wait for another host to grant the IP that replaces a conflicting IP of the bridge."""
EXPOSED = StoredTable[IPInterface, bool](
    TABLE,
    (lambda address: str(address).encode(), lambda key: parse_ip_interface(key.decode())),
    lambda masquerade: pack({"masquerade": masquerade}),
    lambda row: expect_bool(expect_map(unpack(row), "an exposed address").get("masquerade"), "masquerade"),
    InvalidRow.FAIL,
)


class GatewayPurpose(Enum):
    """The kinds of gateway IPs, each with its table in the state file."""

    OUTBOUND = OUTBOUND_TABLE
    VIP = VIP_TABLE


@dataclass(frozen=True, slots=True)
class _ExposedAddress:
    address: IPInterface
    masquerade: bool


class HostExposure:
    """Manages this host's IP addresses in the overlay network."""

    def __init__(
        self,
        *,
        store: Store,
        datapath: Datapath,
        address_manager: AddressManager,
        name_registrar: NameRegistrar,
        endpoint_publisher: EndpointPublisher,
        remote_endpoints: RemoteConflictChecker,
    ) -> None:
        self._store = store
        self._datapath = datapath
        self._address_manager = address_manager
        self._name_registrar = name_registrar
        self._endpoint_publisher = endpoint_publisher
        self._conflict_checker = remote_endpoints
        self._orphaned_addresses: list[IPInterface] = []
        """Addresses on the bridge that a previous router process assigned, if the state file was lost."""
        self._lock = trio.Lock()
        """Runs one request at a time, so that a rollback cannot affect another request."""
        self._exposed_addresses: dict[IPInterface, _ExposedAddress] = {}
        self._snat_gateways: set[IPInterface] = set()
        """The outbound gateways. If such an IP is also exposed, the settings of `weave expose` apply."""
        self._vip_gateways: set[IPInterface] = set()
        self._dedicated_vip_gateways: set[IPInterface] = set()
        """A restart must not make one of these the primary IP, which would stay after the gateway's removal."""
        self.snat_gateway_users = QueryHook[[], Collection[IPNetwork]]()
        """Each runtime returns the subnets in which it needs an outbound gateway."""
        self.on_bridge_addresses_published = Hook[[Sequence[IPInterface]]]()
        """Called with the addresses of the bridge after each request."""
        address_manager.on_bridge_addresses_changed.subscribe(self.publish_bridge_addresses)
        address_manager.on_bridge_ip_chosen.subscribe(self._share_vip_gateway)

    @property
    def is_exposed(self) -> bool:
        """Return whether `weave expose` has given this host an address in the overlay network."""
        return bool(self._exposed_addresses)

    def is_exposed_for_ip_version(self, version: int) -> bool:
        """Return whether this host can forward the VIPs of an IP version: it has a VIP gateway or an exposed IP."""
        return any(address.version == version for address in (*self._exposed_addresses, *self._vip_gateways))

    @property
    def bridge_subnets(self) -> frozenset[IPNetwork]:
        """Return the subnets of all the bridge's addresses, including addresses that `weave expose` did not add."""
        return frozenset(address.network for address in self._datapath.bridge_addresses())

    @property
    def exposed_subnets(self) -> frozenset[IPNetwork]:
        """Return the subnets in which `weave expose` has given this host an address."""
        return frozenset(address.network for address in self._exposed_addresses)

    @property
    def snat_gateway_subnets(self) -> frozenset[IPNetwork]:
        """Return the subnets in which this host has an outbound gateway."""
        return frozenset(address.network for address in self._snat_gateways)

    @property
    def vip_gateway_subnets(self) -> frozenset[IPNetwork]:
        """Return the subnets in which this host has a VIP gateway."""
        return frozenset(address.network for address in self._vip_gateways)

    @property
    def exposed_ips_with_masquerade(self) -> list[IPInterface]:
        """Return the addresses from `weave expose` whose subnets this host masquerades."""
        return [exposed.address for exposed in self._exposed_addresses.values() if exposed.masquerade]

    @property
    def is_masquerading(self) -> bool:
        """Return whether this host masquerades container traffic to external networks, not just Docker's IPv6."""
        version = min((subnet.version for subnet in self._address_manager.default_subnets), default=4)
        gateways = self._snat_gateways.difference(self._exposed_addresses)
        return bool(self.exposed_ips_with_masquerade) or any(gateway.version == version for gateway in gateways)

    async def restore_addresses(self) -> None:
        """Restore the addresses from `weave expose` and the bridge's own address after a restart."""
        for address, masquerade in (await EXPOSED.read(self._store)).items():
            self._exposed_addresses[address] = _ExposedAddress(address, masquerade)
        self._snat_gateways = {parse_ip_interface(key.decode()) for key in await self._store.read(OUTBOUND_TABLE)}
        allocated = self._address_manager.lookup(EXPOSE_OWNER_ID, None)
        stored = {parse_ip_interface(key.decode()): value for key, value in (await self._store.read(VIP_TABLE)).items()}
        self._vip_gateways = stored.keys() & allocated
        self._dedicated_vip_gateways = {address for address in self._vip_gateways if stored[address] == DEDICATED}
        if released := stored.keys() - self._vip_gateways:  # by `weave hide` of an earlier release
            await self._store.commit([Delete(VIP_TABLE, str(address).encode()) for address in released])
        desired = {*self._exposed_addresses, *self._snat_gateways, *allocated}
        masqueraded = {address for address, exposed in self._exposed_addresses.items() if exposed.masquerade}
        masqueraded |= self._snat_gateways.difference(self._exposed_addresses)
        if not desired:
            self._orphaned_addresses = [
                address
                for address in self._datapath.bridge_addresses()
                if self._address_manager.is_in_ipam_range(address.ip)
            ]
        await self._datapath.restore_exposed_addresses(
            [*desired, *self._orphaned_addresses], masqueraded, self._exposed_addresses
        )
        self._address_manager.adopt_bridge_ip(self._choose_primary_address())
        self.publish_bridge_addresses()

    async def claim_orphaned_addresses(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Claim in IPAM the bridge IPs that are missing from the state file. Remove IPs that another host uses.

        This applies only after the state file was lost. If the file lists at least one bridge IP, all other
        bridge IPs count as added by a user, and stay unchanged.
        """
        task_status.started()
        for address in self._orphaned_addresses:
            try:
                await self._address_manager.allocate(EXPOSE_OWNER_ID, StaticIpRequest(address))
                self._conflict_checker.check_address_unused("", address.ip)
            except LocalError as exc:
                log.warning(
                    "address conflict with another host; removed the address from the bridge",
                    extra=fields(address=address, reason=exc),
                )
                await self._remove_from_bridge(address)
        if self._address_manager.bridge_ip is None:
            self._address_manager.adopt_bridge_ip(self._choose_primary_address())

    async def give_up_address(self, address: IPInterface) -> None:
        """Remove an IP that another host uses from the bridge, and replace it with a new IP for the same purposes."""
        exposed = self._exposed_addresses.get(address)
        is_snat_gateway = address in self._snat_gateways
        is_vip_gateway = address in self._vip_gateways
        is_primary = address == self._address_manager.bridge_ip
        await self._delete_exposed_address_record(address)
        await self._store.commit([Delete(table, str(address).encode()) for table in (OUTBOUND_TABLE, VIP_TABLE)])
        self._snat_gateways.discard(address)
        self._vip_gateways.discard(address)
        self._dedicated_vip_gateways.discard(address)
        await self._name_registrar.remove(EXPOSE_OWNER_ID, None, address.ip)
        await self._remove_from_bridge(address)
        if is_primary:
            self._address_manager.adopt_bridge_ip(self._choose_primary_address())
        with trio.fail_after(REPLACE_TIMEOUT_S):
            await self._address_manager.ensure_bridge_ip()
            if exposed is not None:
                await self.expose((DynamicIpRequest(address.network),), None, masquerade=exposed.masquerade)
            if is_snat_gateway:
                await self.ensure_gateway(GatewayPurpose.OUTBOUND, address.network)
            if is_vip_gateway:
                await self.ensure_gateway(GatewayPurpose.VIP, address.network)

    async def _remove_from_bridge(self, address: IPInterface) -> None:
        async with self._lock:
            try:
                await self._datapath.hide(address)
                with suppress(NotFound):
                    await self._address_manager.release(EXPOSE_OWNER_ID, address.ip)
            except EnvironmentFailure as exc:
                log.warning("cannot remove an address from the bridge", extra=fields(address=address, reason=exc))
            self.publish_bridge_addresses()

    def _choose_primary_address(self) -> IPInterface | None:
        """Choose the bridge's primary IP among the host's overlay IPs, preferring one not added by `weave expose`."""
        candidates = set(self._address_manager.lookup(EXPOSE_OWNER_ID, self._address_manager.default_subnet))
        candidates -= self._dedicated_vip_gateways.difference(self._exposed_addresses, self._snat_gateways)
        return min(candidates, key=lambda address: (address in self._exposed_addresses, int(address)), default=None)

    async def _share_vip_gateway(self, primary: IPInterface) -> None:
        if primary in self._dedicated_vip_gateways:
            self._dedicated_vip_gateways.discard(primary)
            await self._store.commit([Put(VIP_TABLE, str(primary).encode(), b"")])

    async def expose(
        self, requests: Sequence[AddressRequest], fqdn: str | None, *, masquerade: bool
    ) -> list[IPInterface]:
        """Assign all requested addresses to the host, and roll back on failure. The request is idempotent."""
        if fqdn is not None:
            self._name_registrar.validate_name(fqdn)
        async with self._lock:
            return await self._expose(requests, fqdn, masquerade=masquerade)

    async def _expose(
        self, requests: Sequence[AddressRequest], fqdn: str | None, *, masquerade: bool
    ) -> list[IPInterface]:
        async with rollback_on_error() as undo:
            undo.callback(self.publish_bridge_addresses)
            held = frozenset(self._address_manager.lookup(EXPOSE_OWNER_ID, None))
            refuse_prefix_length_mismatch(requests, {*held, *self._exposed_addresses})
            addresses = [await self._reserve_address(request, held, undo) for request in requests]
            self._endpoint_publisher.check_publishable(
                self._build_bridge_endpoint({*self._datapath.bridge_addresses(), *addresses})
            )
            names = (
                []
                if fqdn is None
                else self._name_registrar.prepare_registration(
                    EXPOSE_OWNER_ID, [fqdn], [address.ip for address in addresses]
                )
            )
            for address in addresses:
                undo.push_async_callback(self._roll_back_address, address, self._exposed_addresses.get(address), held)
                await self._store_exposed_address_record(_ExposedAddress(address, masquerade))
                await self._datapath.expose(address, masquerade=masquerade)
            if names:
                undo.push_async_callback(self._remove_dns_names, names)
                await self._store.commit(names)
                self._name_registrar.publish_committed_names(names)
            self.publish_bridge_addresses()
        return addresses

    async def _reserve_address(
        self, request: AddressRequest, allocated: frozenset[IPInterface], undo: AsyncExitStack
    ) -> IPInterface:
        reservation = self._address_manager.reserve_ip(EXPOSE_OWNER_ID, request)
        undo.push_async_callback(self._release_unused_reservation, reservation, allocated)
        return await reservation.settled()

    async def _release_unused_reservation(self, reservation: Reservation, allocated: frozenset[IPInterface]) -> None:
        """Release an IP reserved by a failed request, unless the bridge now uses that IP as its primary address."""
        bridge = self._address_manager.bridge_ip
        await self._address_manager.cancel_reservation(
            EXPOSE_OWNER_ID, reservation, allocated if bridge is None else {*allocated, bridge}
        )

    async def _roll_back_address(
        self, address: IPInterface, before: _ExposedAddress | None, allocated: frozenset[IPInterface]
    ) -> None:
        """Roll back `weave expose` for one address; `before` is its earlier state, or None if it was not exposed."""
        if before is not None:
            await self._store_exposed_address_record(before)
        else:
            await self._delete_exposed_address_record(address)
        if before is not None:
            await self._datapath.expose(address, masquerade=before.masquerade)
        elif address in self._snat_gateways:
            await self._datapath.expose(address, masquerade=True)
        elif address in allocated or address == self._address_manager.bridge_ip:
            await self._datapath.unexpose(address)
        else:
            await self._datapath.hide(address)

    async def _remove_dns_names(self, names: Sequence[Change]) -> None:
        gone = self._name_registrar.prepare_deregistration(names)
        await self._store.commit(gone)
        self._name_registrar.publish_committed_names(gone)

    async def _store_exposed_address_record(self, exposed: _ExposedAddress) -> None:
        self._exposed_addresses[exposed.address] = exposed
        await self._store.commit([EXPOSED.put(exposed.address, exposed.masquerade)])

    async def _delete_exposed_address_record(self, address: IPInterface) -> None:
        self._exposed_addresses.pop(address, None)
        await self._store.commit([EXPOSED.delete(address)])

    async def ensure_gateway_address(self, subnet: IPNetwork, *, masquerade: bool) -> IPInterface:
        """Return the host's gateway address in a container subnet. The first call allocates the address.

        If `weave expose` has already given the host an address in the subnet, that address is returned, and
        `masquerade` is ignored.
        """
        known = self._find_exposed_address(subnet)
        if known is not None:
            return known
        async with self._lock:
            known = self._find_exposed_address(subnet)
            if known is not None:
                return known
            if not masquerade and subnet == self._address_manager.default_subnet:
                own = await self._address_manager.ensure_bridge_ip()
                assert own is not None, "a range has a default subnet"
                return own
            masquerade |= subnet in self.snat_gateway_subnets
            [exposed] = await self._expose((DynamicIpRequest(subnet),), None, masquerade=masquerade)
            return exposed

    async def ensure_gateway(self, purpose: GatewayPurpose, subnet: IPNetwork) -> IPInterface:
        """Return the host's gateway in a container subnet. An IP that the host already has there is reused."""
        gateways = self._snat_gateways if purpose is GatewayPurpose.OUTBOUND else self._vip_gateways
        async with self._lock, rollback_on_error() as undo:
            address = next((address for address in gateways if address.network == subnet), None)
            if address is not None:
                return address
            undo.callback(self.publish_bridge_addresses)
            allocated = frozenset(self._address_manager.lookup(EXPOSE_OWNER_ID, None))
            address = self._find_exposed_address(subnet) or await self._reserve_address(
                DynamicIpRequest(subnet), allocated, undo
            )
            self._endpoint_publisher.check_publishable(
                self._build_bridge_endpoint({*self._datapath.bridge_addresses(), address})
            )
            if address not in self._exposed_addresses:
                undo.push_async_callback(self._roll_back_address, address, None, allocated)
                if purpose is GatewayPurpose.OUTBOUND:
                    await self._datapath.expose(address, masquerade=True)
                else:
                    await self._datapath.add_bridge_address(address)
            is_dedicated = purpose is GatewayPurpose.VIP and address not in {
                *allocated,
                self._address_manager.bridge_ip,
            }
            if is_dedicated:
                self._dedicated_vip_gateways.add(address)
                undo.callback(self._dedicated_vip_gateways.discard, address)
            await self._store.commit([Put(purpose.value, str(address).encode(), DEDICATED if is_dedicated else b"")])
            gateways.add(address)
            self.publish_bridge_addresses()
            return address

    async def sync_snat_gateways(self) -> None:
        """Remove the outbound gateways of all subnets that none of `snat_gateway_users` returns.

        An exposed IP in a used subnet becomes an outbound gateway too, so that `weave hide` keeps the IP. Earlier
        releases exposed the gateways of Podman's containers.
        """

        def used_subnets() -> set[IPNetwork]:
            return set[IPNetwork]().union(*self.snat_gateway_users.all_results())

        async with self._lock:
            for address in self.exposed_ips_with_masquerade:
                if address.network not in self.snat_gateway_subnets and address.network in used_subnets():
                    await self._store.commit([Put(OUTBOUND_TABLE, str(address).encode(), b"")])
                    self._snat_gateways.add(address)
            for address in sorted(self._snat_gateways, key=int):
                if address.network not in used_subnets():
                    await self._remove_snat_gateway(address)

    async def _remove_snat_gateway(self, address: IPInterface) -> None:
        if address not in self._exposed_addresses:
            await self._unexpose_address(address, keeps_on_bridge=address == self._address_manager.bridge_ip)
        await self._store.commit([Delete(OUTBOUND_TABLE, str(address).encode())])
        self._snat_gateways.discard(address)
        self.publish_bridge_addresses()

    async def remove_vip_gateway(self, subnet: IPNetwork) -> None:
        """Remove the VIP gateway of a subnet. Its IP stays on the bridge if it has another purpose."""
        async with self._lock:
            for address in [address for address in self._vip_gateways if address.network == subnet]:
                if address not in (*self._exposed_addresses, *self._snat_gateways, self._address_manager.bridge_ip):
                    await self._release_bridge_address(address)
                await self._store.commit([Delete(VIP_TABLE, str(address).encode())])
                self._vip_gateways.discard(address)
                self._dedicated_vip_gateways.discard(address)
            self.publish_bridge_addresses()

    async def _unexpose_address(self, address: IPInterface, *, keeps_on_bridge: bool) -> None:
        """Stop routing an IP's subnet. Also release the IP, unless `keeps_on_bridge` or it is a VIP gateway."""
        if keeps_on_bridge or address in self._vip_gateways:
            await self._datapath.unexpose(address)
        else:
            await self._release_bridge_address(address)

    async def _release_bridge_address(self, address: IPInterface) -> None:
        await self._datapath.hide(address)
        with suppress(NotFound):
            await self._address_manager.release(EXPOSE_OWNER_ID, address.ip)

    def _find_exposed_address(self, subnet: IPNetwork) -> IPInterface | None:
        held = self._address_manager.lookup(EXPOSE_OWNER_ID, subnet)
        return next((address for address in held if address in self._exposed_addresses), None)

    async def unexpose(self, requests: Sequence[AddressRequest]) -> list[IPInterface]:
        """Undo `weave expose` for host addresses. The DNS server's address and the gateways stay."""
        async with self._lock:
            try:
                return await self._unexpose(requests)
            finally:
                self.publish_bridge_addresses()

    async def _unexpose(self, requests: Sequence[AddressRequest]) -> list[IPInterface]:
        kept = self._address_manager.bridge_ip
        held = {*self._exposed_addresses, *self._address_manager.lookup(EXPOSE_OWNER_ID, None)}
        if kept is not None and kept not in self._exposed_addresses and self._name_registrar.is_enabled:
            held.discard(kept)
        held -= (self._snat_gateways | self._vip_gateways).difference(self._exposed_addresses)
        hidden = sorted(
            (
                address
                for address in held
                if not requests or matches_address_request(address, requests, self._address_manager.default_subnets)
            ),
            key=int,
        )
        for address in hidden:
            await self._delete_exposed_address_record(address)
            await self._name_registrar.remove(EXPOSE_OWNER_ID, None, address.ip)
            if address in self._snat_gateways:
                await self._datapath.expose(address, masquerade=True)
            else:
                await self._unexpose_address(
                    address, keeps_on_bridge=address == kept and self._name_registrar.is_enabled
                )
        return hidden

    def _build_bridge_endpoint(self, addresses: Iterable[IPInterface]) -> Endpoint:
        return Endpoint(
            mac=self._datapath.bridge_mac,
            addresses=tuple(addresses),
            container=EXPOSE_OWNER_ID,
            interface="",
            peer=None,
        )

    def publish_bridge_addresses(self) -> None:
        """Announce the addresses of the bridge to the other peers and to the DNS server."""
        addresses = tuple(self._datapath.bridge_addresses())
        if addresses:
            self._endpoint_publisher.announce(self._build_bridge_endpoint(addresses))
        else:
            self._endpoint_publisher.withdraw(self._datapath.bridge_mac, EXPOSE_OWNER_ID, "")
        self.on_bridge_addresses_published(addresses)
