"""Remember each container's IPs by its name, so that a container of the same name gets the same IPs again.

The IPs of a stopped Docker container are *reserved*: IPAM allocates them to no other container. All other previous IPs
are only *preferred*, because their containers may never return.

A Docker container that starts together with others may get a *temporary* IP as its primary IP. Docker and DNS name that
IP, so clients cache it. The container keeps its reserved IP and its last temporary IP as secondary addresses.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import permutations

import trio

from store import Store
from store.changes import Change, Delete, Put
from weave.api.address_request import StaticIpRequest
from weave.api.errors import Conflict
from weave.controllers.containers.addresses import AddressManager
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.networks.subnet_allocator import SubnetAllocator
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, parse_address, parse_ip_interface, strip_zone_id
from weave.wire import expect_list, expect_str, pack, unpack

RESERVED_TABLE = "router.docker.last"
PREFERRED_TABLE = "router.preferred_addresses"
TEMPORARY_TABLE = "router.docker.temporary"
QUARANTINED_TABLE = "router.quarantined_addresses"
QUARANTINED_ROW = "sites"
CROWDED_FRACTION = 0.25
"""The share of a pool that previous IPs may fill before the temporary IPs of stopped containers are given up."""
MAX_PREFERRED = 1024
"""The number of container names with preferred IPs. `run --rm` uses a new name each time."""
CLAIM_TIMEOUT_S = 2.0
"""The timeout for claiming a previous address whose range now belongs to another host."""

AddressesByName = dict[str, tuple[IPAddress, ...]]


class PreviousAddressStore:
    """Stores the previous IPs of this host's containers, and sets IPAM's excluded IPs and subnets."""

    def __init__(
        self, store: Store, address_manager: AddressManager, registry: NetworkRegistry, subnets: SubnetAllocator
    ) -> None:
        self.reserved_ips_by_name: AddressesByName = {}
        self.temporary_ips_by_name: AddressesByName = {}
        self.preferred_ips_by_name: AddressesByName = {}
        """The latest container comes last."""
        self.quarantined_ips: tuple[IPAddress, ...] = ()
        """The IPs of removed containers of any host, to which a proxy may still send requests."""
        self.joining_ips = frozenset[IPAddress]()
        self._store = store
        self._address_manager = address_manager
        self._registry = registry
        self._subnet_allocator = subnets
        registry.on_changed.subscribe(self._update_ipam_exclusions)

    async def load_stored_addresses(self) -> None:
        """Load the previous IPs after a restart of the router."""
        self.reserved_ips_by_name = _decode_rows(await self._store.read(RESERVED_TABLE))
        self.temporary_ips_by_name = _decode_rows(await self._store.read(TEMPORARY_TABLE))
        self.preferred_ips_by_name = _decode_rows(await self._store.read(PREFERRED_TABLE))
        self.quarantined_ips = _decode_rows(await self._store.read(QUARANTINED_TABLE)).get(QUARANTINED_ROW, ())
        self._update_ipam_exclusions()

    async def set_quarantined_ips(self, addresses: tuple[IPAddress, ...]) -> None:
        """Let IPAM choose these IPs only in a full subnet. A static or previous IP is still granted."""
        if addresses != self.quarantined_ips:
            row = _encode_row(QUARANTINED_TABLE, QUARANTINED_ROW, addresses)
            await self._store.commit([row if addresses else Delete(QUARANTINED_TABLE, QUARANTINED_ROW.encode())])
            self.quarantined_ips = addresses
            self._update_ipam_exclusions()

    async def reserve_ips(self, name: str, addresses: tuple[IPAddress, ...]) -> None:
        """Reserve these IPs for a container until `release_reserved_ips`."""
        if addresses != self.reserved_ips_by_name.get(name, ()):
            self.reserved_ips_by_name[name] = addresses
            await self._store.commit([_encode_row(RESERVED_TABLE, name, addresses)])
            self._update_ipam_exclusions()

    async def update_temporary_ips(
        self, name: str, *, add: Sequence[IPAddress] = (), remove: Collection[IPAddress] = ()
    ) -> None:
        """Change the temporary IPs of a container. IPAM allocates these IPs to no other container."""
        before = self.temporary_ips_by_name.pop(name, ())
        after = tuple(dict.fromkeys(address for address in (*before, *add) if address not in remove))
        if after:
            self.temporary_ips_by_name[name] = after
        if after != before:
            self._update_ipam_exclusions()
            row = _encode_row(TEMPORARY_TABLE, name, after) if after else Delete(TEMPORARY_TABLE, name.encode())
            await self._store.commit([row])

    async def release_temporary_ips_if_crowded(self, pool: IPNetwork, used: Collection[IPAddress]) -> None:
        """Give up the unused temporary IPs in a small pool, which has no room for three IPs for each container."""
        in_pool = {address for address in self._list_reserved_ips() if address in pool}
        if len(in_pool) > pool.num_addresses * CROWDED_FRACTION:
            for name in sorted(self.temporary_ips_by_name):
                await self.update_temporary_ips(name, remove=in_pool.difference(used))

    def occupancy(self, pool: IPNetwork, local_ips: Iterable[IPAddress]) -> float:
        """Return the share of a pool that is in use on any host, or reserved on this host."""
        taken = self._list_reserved_ips().union(local_ips, self._subnet_allocator.list_used_ips())
        return sum(address in pool for address in taken) / pool.num_addresses

    def list_unused_ips(self, pool: IPNetwork, used: Collection[IPAddress]) -> list[IPAddress]:
        """Return the previous IPs in a pool that are neither in use nor static."""
        unused = self._list_reserved_ips().difference(used, self._registry.static_ips())
        return sorted((address for address in unused if address in pool), key=int)

    async def forget_ips(self, addresses: Collection[IPAddress]) -> None:
        """End the reservations of these IPs, so that IPAM may allocate them to other containers."""
        for name in sorted({*self.reserved_ips_by_name, *self.temporary_ips_by_name}):
            await self.update_temporary_ips(name, remove=addresses)
            reserved = self.reserved_ips_by_name.get(name, ())
            await self.reserve_ips(name, tuple(address for address in reserved if address not in addresses))

    @contextmanager
    def reserve_while_joining(self, addresses: Collection[IPAddress]) -> Iterator[None]:
        """Keep a waiting request from getting these IPs while they change their owner."""
        self.joining_ips = self.joining_ips.union(addresses)
        self._update_ipam_exclusions()
        try:
            yield
        finally:
            self.joining_ips = self.joining_ips.difference(addresses)
            self._update_ipam_exclusions()

    def list_previous_ips(self, name: str) -> list[IPAddress]:
        """Return the IPs that are kept for a container. Its last primary IP comes first in each subnet."""
        return [*dict.fromkeys(self.temporary_ips_by_name.get(name, ()) + self.reserved_ips_by_name.get(name, ()))]

    async def release_reserved_ips(self, name: str) -> None:
        """Turn the reserved IPs of a removed container into preferred IPs."""
        await self.record_preferred_ips(name, self.reserved_ips_by_name.get(name, ()))
        await self.update_temporary_ips(name, remove=self.list_previous_ips(name))
        await self._store.commit([Delete(RESERVED_TABLE, name.encode())])
        self.reserved_ips_by_name.pop(name, None)
        self._update_ipam_exclusions()

    async def record_preferred_ips(self, name: str, addresses: Sequence[IPAddress]) -> None:
        """Prefer these IPs for the next container of this name. Its IPs in other subnets stay preferred."""
        before = self.preferred_ips_by_name.pop(name, ())
        replaced = {None, *map(self._subnet_allocator.find_subnet, addresses)}
        kept = [address for address in before if self._subnet_allocator.find_subnet(address) not in replaced]
        after = self.preferred_ips_by_name[name] = (*kept, *addresses)
        changes: list[Change] = [] if set(after) == set(before) else [_encode_row(PREFERRED_TABLE, name, after)]
        for oldest in list(self.preferred_ips_by_name)[:-MAX_PREFERRED]:
            del self.preferred_ips_by_name[oldest]
            changes.append(Delete(PREFERRED_TABLE, oldest.encode()))
        if changes:
            await self._store.commit(changes)

    def find_preferred_ips(self, subnet: IPNetwork, names: Collection[str]) -> dict[str, IPAddress]:
        """Return the preferred IP in a subnet of each named container, unless another container has reserved it."""
        taken = self._list_reserved_ips()
        return {
            name: address
            for name in names
            for address in self.preferred_ips_by_name.get(name, ())
            if address not in taken and self._subnet_allocator.find_subnet(address) == subnet
        }

    def find_secondary_ips(self, interfaces: Iterable[Collection[IPInterface]]) -> set[IPAddress]:
        """Return the previous IPs of the interfaces that have a temporary primary IP in the same subnet.

        Older releases record no temporary IPs. So an IP that is not recorded also precedes a reserved IP.
        """
        ranks = {address: -1 for addresses in self.reserved_ips_by_name.values() for address in addresses}
        ranks |= {address: 1 for addresses in self.temporary_ips_by_name.values() for address in addresses}
        return {
            second.ip
            for addresses in interfaces
            for first, second in permutations(addresses, 2)
            if ranks.get(first.ip, 0) > ranks.get(second.ip, 0) and first.network == second.network
        }

    async def reallocate_previous_ip(self, owner_id: str, address: IPAddress, subnet: IPNetwork) -> IPInterface | None:
        """Allocate a previous IP again; return None if the IP is in use."""
        with trio.move_on_after(CLAIM_TIMEOUT_S), suppress(Conflict):
            request = StaticIpRequest(parse_ip_interface(f"{address}/{subnet.prefixlen}"))
            return await self._address_manager.allocate(owner_id, request)
        return None

    def _list_reserved_ips(self) -> set[IPAddress]:
        return {*self._registry.static_ips(), *self.joining_ips}.union(
            *self.reserved_ips_by_name.values(), *self.temporary_ips_by_name.values()
        )

    def _update_ipam_exclusions(self) -> None:
        """Exclude the dedicated subnets, and the static, reserved and quarantined IPs from dynamic allocation."""
        if self._address_manager.has_ipam_range:
            self._address_manager.ipam.set_exclusions(
                self._registry.isolated_subnets(), self._list_reserved_ips(), self.quarantined_ips
            )


def _encode_row(table: str, name: str, addresses: Sequence[IPAddress]) -> Put:
    return Put(table, name.encode(), pack([str(address) for address in addresses]))


def _decode_rows(rows: Mapping[bytes, bytes]) -> AddressesByName:
    return {
        key.decode(): tuple(
            parse_address(strip_zone_id(expect_str(address, "an address")))
            for address in expect_list(unpack(row), "addresses")
        )
        for key, row in rows.items()
    }
