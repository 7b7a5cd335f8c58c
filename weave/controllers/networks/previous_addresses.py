"""Reserve IPs that no container uses, above all so that a container of the same name gets the same IPs again.

Each `Reservation` has a kind, which decides how soon a filling pool reclaims its IPs. Static IPs are not reservations:
they are gossiped by the `NetworkRegistry`, and never reclaimed.

A Docker container that starts together with others may get a *temporary* IP as its primary IP. Docker and DNS name that
IP, so clients cache it. The container keeps its *permanent* IP and its last temporary IP as secondary addresses.
A container that has replaced another has a temporary IP too, but DNS names the permanent IP that it has *inherited*.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from enum import IntEnum, auto
from itertools import permutations
from math import inf

import trio

from store import Store
from store.changes import Change, Delete, Put
from weave.api.address_request import StaticIpRequest
from weave.api.errors import Conflict
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.networks.subnet_allocator import SubnetAllocator
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, parse_address, parse_ip_interface
from weave.wire import expect_list, expect_str, pack, unpack

CROWDED_FRACTION = 0.25
"""The share of a pool that previous IPs may fill before the temporary IPs of stopped containers are given up."""
MAX_PREFERRED = 1024
"""The number of container names with preferred IPs. `run --rm` uses a new name each time."""
CLAIM_TIMEOUT_S = 2.0
"""The timeout for claiming a previous address whose range now belongs to another host."""


class ReservationKind(IntEnum):
    """Why IPs are reserved, in the order in which a filling pool reclaims them."""

    PREFERRED = auto()
    """The IPs of a removed container, or of a Podman container. IPAM may allocate them to any container."""
    QUARANTINED = auto()
    """The IPs of removed backends of any host, to which a proxy may still route. Only a full subnet allocates them."""
    TEMPORARY = auto()
    """A Docker container's last primary IPs, if they are not its permanent IPs. A crowded pool reclaims them."""
    PERMANENT = auto()
    """A Docker container's first IP in each subnet. Only a full pool reclaims it before the container is removed."""
    INHERITED = auto()
    """Marks the permanent IPs that pass from one container to the next in an update. The mark reserves nothing."""
    JOINING = auto()
    """The IPs that are changing their IPAM owner. They are never reclaimed, and not stored."""


@dataclass(frozen=True, slots=True)
class Reservation:
    """The IPs of one kind that are reserved under one name."""

    kind: ReservationKind
    name: str
    """The container's name, or `QUARANTINE_NAME` or `JOINING_NAME`."""
    addresses: tuple[IPAddress, ...]


PREVIOUS_KINDS = (ReservationKind.TEMPORARY, ReservationKind.PERMANENT)
"""The kinds that an existing Docker container gets back at its next start."""
TABLES = {
    ReservationKind.PREFERRED: "router.preferred_addresses",
    ReservationKind.QUARANTINED: "router.quarantined_addresses",
    ReservationKind.TEMPORARY: "router.docker.temporary",
    ReservationKind.PERMANENT: "router.docker.last",
    ReservationKind.INHERITED: "router.docker.inherited",
}
QUARANTINE_NAME = "sites"
JOINING_NAME = ""


class PreviousAddressStore:
    """Stores this host's reservations, and sets IPAM's excluded IPs and subnets."""

    def __init__(
        self, store: Store, address_manager: AddressManager, registry: NetworkRegistry, subnets: SubnetAllocator
    ) -> None:
        self._reservations: dict[tuple[ReservationKind, str], Reservation] = {}
        """The reservations by kind and name. The latest comes last."""
        self._retained_until: dict[str, float] = {}
        self._store = store
        self._address_manager = address_manager
        self._registry = registry
        self._subnet_allocator = subnets
        registry.on_changed.subscribe(self._update_ipam_exclusions)

    async def load_stored_addresses(self) -> None:
        """Load the reservations after a restart of the router."""
        self._reservations = {
            (kind, key.decode()): Reservation(kind, key.decode(), decode_addresses(row))
            for kind, table in TABLES.items()
            for key, row in (await self._store.read(table)).items()
        }
        self._update_ipam_exclusions()

    # -- queries ------------------------------------------------------------------------------------------------------

    def list_reservations(self, *kinds: ReservationKind) -> list[Reservation]:
        """Return the reservations of these kinds, the oldest first."""
        return [reservation for reservation in self._reservations.values() if reservation.kind in kinds]

    def list_ips(self, *kinds: ReservationKind) -> set[IPAddress]:
        """Return the IPs of all reservations of these kinds."""
        return {address for reservation in self.list_reservations(*kinds) for address in reservation.addresses}

    def find_ips(self, kind: ReservationKind, name: str) -> tuple[IPAddress, ...]:
        """Return the IPs of one reservation; empty if there is none."""
        reservation = self._reservations.get((kind, name))
        return () if reservation is None else reservation.addresses

    def list_container_names(self) -> list[str]:
        """Return the Docker containers that have previous IPs."""
        return sorted({reservation.name for reservation in self.list_reservations(*PREVIOUS_KINDS)})

    def list_previous_ips(self, name: str) -> list[IPAddress]:
        """Return the IPs that are kept for a container. Its last primary IP comes first in each subnet."""
        return [*dict.fromkeys(address for kind in PREVIOUS_KINDS for address in self.find_ips(kind, name))]

    def find_preferred_ips(self, subnet: IPNetwork, names: Collection[str]) -> dict[str, IPAddress]:
        """Return the preferred IP in a subnet of each named container, unless another container has reserved it."""
        excluded = self._list_excluded_ips()
        return {
            name: address
            for name in names
            for address in self.find_ips(ReservationKind.PREFERRED, name)
            if address not in excluded and self._subnet_allocator.find_subnet(address) == subnet
        }

    def find_secondary_ips(self, interfaces: Iterable[Collection[IPInterface]]) -> set[IPAddress]:
        """Return the previous IPs of the interfaces that have a temporary primary IP in the same subnet.

        Older releases record no temporary IPs. So an IP that is not recorded also precedes a permanent IP.
        """
        ranks = dict.fromkeys(self.list_ips(ReservationKind.PERMANENT), -1)
        ranks |= dict.fromkeys(self.list_ips(ReservationKind.TEMPORARY), 1)
        return {
            second.ip
            for addresses in interfaces
            for first, second in permutations(addresses, 2)
            if ranks.get(first.ip, 0) > ranks.get(second.ip, 0) and first.network == second.network
        }

    def list_inherited_ips(self) -> set[IPAddress]:
        """Return the permanent IPs that an update has handed over."""
        return self.list_ips(ReservationKind.INHERITED) & self.list_ips(ReservationKind.PERMANENT)

    def find_unlisted_ips(self, interfaces: Iterable[Collection[IPInterface]]) -> set[IPAddress]:
        """Return the IPs that DNS omits: in each subnet, all but an inherited IP, or else all but the primary IP."""
        inherited = self.list_inherited_ips()
        interfaces = list(interfaces)
        return (self.find_secondary_ips(interfaces) - inherited) | {
            second.ip
            for addresses in interfaces
            for first, second in permutations(addresses, 2)
            if first.ip in inherited and second.ip not in inherited and first.network == second.network
        }

    def occupancy(self, pool: IPNetwork, local_ips: Iterable[IPAddress]) -> float:
        """Return the share of a pool that is in use on any host, or reserved on this host."""
        taken = self._list_excluded_ips().union(local_ips, self._subnet_allocator.list_used_ips())
        return sum(address in pool for address in taken) / pool.num_addresses

    def find_reclaimable_ip(self, pool: IPNetwork, used: Collection[IPAddress]) -> IPAddress | None:
        """Return the previous IP that a full pool reclaims next, among those that are neither in use nor static."""
        for kind in PREVIOUS_KINDS:
            unused = self.list_ips(kind).difference(used, self._registry.static_ips())
            if in_pool := [address for address in unused if address in pool]:
                return min(in_pool, key=int)
        return None

    # -- changes ------------------------------------------------------------------------------------------------------

    async def reserve_ips(self, kind: ReservationKind, name: str, addresses: Iterable[IPAddress]) -> None:
        """Replace the IPs of a reservation. A reservation without IPs ends."""
        await self._commit(self._replace(kind, name, addresses))

    @contextmanager
    def reserve_while_joining(self, addresses: Collection[IPAddress]) -> Iterator[None]:
        """Keep a waiting request from getting these IPs while they change their owner."""
        kind = ReservationKind.JOINING
        self._replace(kind, JOINING_NAME, self.list_ips(kind).union(addresses))
        self._update_ipam_exclusions()
        try:
            yield
        finally:
            self._replace(kind, JOINING_NAME, self.list_ips(kind).difference(addresses))
            self._update_ipam_exclusions()

    async def record_preferred_ips(self, name: str, addresses: Sequence[IPAddress]) -> None:
        """Prefer these IPs for the next container of this name. Its IPs in other subnets stay preferred."""
        await self._commit(self._prefer(name, addresses))

    def retain_previous_ips(self, name: str, seconds: float) -> None:
        """Keep a name's reservations for some time, in which the name passes from one container to another."""
        now = trio.current_time()
        self._retained_until = {other: until for other, until in self._retained_until.items() if until > now}
        self._retained_until[name] = now + seconds

    async def release_previous_ips(self, name: str) -> None:
        """End the reservations of a removed container. Its permanent IPs become preferred IPs."""
        if trio.current_time() < self._retained_until.get(name, -inf):
            return
        changes = self._prefer(name, self.find_ips(ReservationKind.PERMANENT, name))
        for kind in (*PREVIOUS_KINDS, ReservationKind.INHERITED):
            changes += self._replace(kind, name, ())
        await self._commit(changes)

    async def release_temporary_ips_if_crowded(self, pool: IPNetwork, used: Collection[IPAddress]) -> None:
        """Give up the unused temporary IPs in a small pool, which has no room for three IPs for each container."""
        in_pool = {address for address in self._list_excluded_ips() if address in pool}
        if len(in_pool) > pool.num_addresses * CROWDED_FRACTION:
            await self.reclaim_ips(in_pool.difference(used), ReservationKind.TEMPORARY)

    async def reclaim_ips(self, addresses: Collection[IPAddress], *kinds: ReservationKind) -> None:
        """Remove these IPs from the reservations of these kinds, so that IPAM may allocate them to other containers."""
        changes: list[Change] = []
        for reservation in self.list_reservations(*kinds):
            kept = [address for address in reservation.addresses if address not in addresses]
            changes += self._replace(reservation.kind, reservation.name, kept)
        await self._commit(changes)

    async def reallocate_previous_ip(self, owner_id: str, address: IPAddress, subnet: IPNetwork) -> IPInterface | None:
        """Allocate a previous IP provisionally; return None if the IP is in use."""
        with trio.move_on_after(CLAIM_TIMEOUT_S), suppress(Conflict):
            request = StaticIpRequest(parse_ip_interface(f"{address}/{subnet.prefixlen}"))
            return await self._address_manager.allocate_provisionally(owner_id, request)
        return None

    def _prefer(self, name: str, addresses: Sequence[IPAddress]) -> list[Change]:
        kind, find_subnet = ReservationKind.PREFERRED, self._subnet_allocator.find_subnet
        replaced = {None, *map(find_subnet, addresses)}
        kept = [address for address in self.find_ips(kind, name) if find_subnet(address) not in replaced]
        changes = self._replace(kind, name, (*kept, *addresses))
        for oldest in self.list_reservations(kind)[:-MAX_PREFERRED]:
            changes += self._replace(kind, oldest.name, ())
        return changes

    def _replace(self, kind: ReservationKind, name: str, addresses: Iterable[IPAddress]) -> list[Change]:
        """Replace a reservation in memory, and return the changes for the store."""
        unique = tuple(dict.fromkeys(addresses))
        before = self._reservations.pop((kind, name), None)
        if unique:
            self._reservations[kind, name] = Reservation(kind, name, unique)
        if kind not in TABLES or before == self._reservations.get((kind, name)):
            return []
        if not unique:
            return [Delete(TABLES[kind], name.encode())]
        return [Put(TABLES[kind], name.encode(), pack([str(address) for address in unique]))]

    async def _commit(self, changes: Sequence[Change]) -> None:
        if changes:
            self._update_ipam_exclusions()
            await self._store.commit(changes)

    def _list_excluded_ips(self) -> set[IPAddress]:
        """Return the IPs that IPAM does not allocate dynamically."""
        return self.list_ips(*PREVIOUS_KINDS, ReservationKind.JOINING).union(self._registry.static_ips())

    def _update_ipam_exclusions(self) -> None:
        if self._address_manager.has_ipam_range:
            self._address_manager.ipam.set_exclusions(
                self._registry.isolated_subnets(), self._list_excluded_ips(), self.list_ips(ReservationKind.QUARANTINED)
            )


def decode_addresses(row: bytes) -> tuple[IPAddress, ...]:
    """Decode the row of a reservation."""
    texts = expect_list(unpack(row), "addresses")
    return tuple(parse_address(expect_str(text, "an address")) for text in texts)
