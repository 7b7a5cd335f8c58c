"""The IPAM driver for Docker.

    network create   RequestPool      returns a subnet; the pool id contains the subnet, so nothing is stored
                     RequestAddress   reserves a gateway or auxiliary address on each host, without allocating it
    docker run       RequestAddress   allocates an address to a temporary owner until the container joins
    docker stop      ReleaseAddress   releases the address if no container joined; otherwise `Leave` has released it

No call waits for the disk, because Docker holds the network's lock. If a crash loses a provisional allocation, Docker
may have one IP for two starting containers. `Join` claims and stores the IP, so the second container fails to start.

A restarted container gets its previous address. Docker does not identify the container in `RequestAddress`, so the
driver detects which container is starting (`ContainerLockProbe`). The previous address and the static IPs
of a container stay reserved for it on this host. After its removal, a new container of the same name gets the address
if it is free. Previous addresses never keep a container from starting: a full pool reclaims them. The `RestartQueue`
makes containers that restart together start one at a time.

That detection is a guess. So a container gets its previous address only if no other container of the network is
starting, and `Join`, which knows the container, refuses an address that was meant for another container.

At boot, Docker starts its containers concurrently and serves no API, so the driver cannot identify them. If several
containers have a previous address in a subnet, the driver refuses their requests, and `late_start` starts them.
"""

import logging
import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

import trio

from weave.api.address_request import DynamicIpRequest, StaticIpRequest
from weave.api.control import DetachSpec
from weave.api.errors import NotFound
from weave.api.replacements import PLACEHOLDER_PREFIX
from weave.controllers.containers.ips.addresses import AddressManager
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.rollback import shield_from_cancellation
from weave.controllers.networks.controller import NetworkController
from weave.controllers.networks.previous_addresses import PREVIOUS_KINDS, ReservationKind
from weave.controllers.networks.registry import STATIC_IPS, NetworkEntry
from weave.errors import LocalError
from weave.hooks import AsyncHook
from weave.logs import fields
from weave.model.addresses import (
    IPAddress,
    IPInterface,
    IPNetwork,
    ip_network,
    is_subnet_of,
    parse_address,
    parse_ip_interface,
    parse_network,
)
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.driver.container_locks import MAX_INSPECTED, ContainerLockProbe
from weave.runtimes.docker.driver.protocol import Request
from weave.runtimes.docker.driver.restart_queue import RestartQueue
from weave.system.concurrency import run_concurrently

log = logging.getLogger("weave.docker")

OWNER_PREFIX = "docker:"
"""The prefix of the placeholder owner id that holds an allocation until the container joins the network."""
ANY = {4: "0.0.0.0/0", 6: "::/0"}
"""The subnet that is reported to Docker if the user chose none.

Docker rejects any other subnet that overlaps a route of the host.
"""
GATEWAY = "com.docker.network.gateway"
UNUSED_S = 120.0
"""The time after which the address of a container that never joined is released."""
CROWDED_OCCUPANCY = 0.5
"""The share of a pool above which a container gets no secondary address. Other hosts could not reclaim that address."""
RECLAIM_AFTER_S = 1.0
"""How long a request in a crowded pool waits for a free IP of any host, before a previous IP is reclaimed."""
DEFERRED = "Docker is still starting; weave starts this container with its previous address in a few seconds"


@dataclass(frozen=True, slots=True)
class StartingContainerIpConfig:
    """Address settings for the container that Docker is starting, such as the container's previous address."""

    previous_address: IPAddress | None
    """The container's previous address in this subnet."""
    uses_full_length_prefix: bool
    """Report the address to Docker as a host address (/32 or /128).

    Docker rejects interfaces with overlapping subnets, and the common subnet contains the subnets of the container's
    other networks. The driver adds the subnet once the interface is in the container.
    """


class DockerIpamDriver:
    """Handles the requests of Docker's IPAM plugin protocol."""

    def __init__(
        self,
        *,
        address_manager: AddressManager,
        networks: NetworkController,
        daemon: DockerDaemon,
        cache: ContainerCache,
        containers: AttachmentManager,
    ) -> None:
        self.container_locks = ContainerLockProbe(daemon.engine)
        self.on_address_wanted = AsyncHook[[IPAddress]]()
        """Called before a starting container gets a static or a previous IP, which a placeholder may have."""
        self._attachment_manager = containers
        self._address_manager = address_manager
        self._network_registry = networks.registry
        self._subnet_allocator = networks.subnet_allocator
        self._previous_address_store = networks.previous_addresses
        self._allocation_timeouts = networks.allocation_timeouts
        self._daemon = daemon
        self._cache = cache
        self._restart_queue = RestartQueue(daemon, self.container_locks, self._has_previous_ips)
        self._reclaim_lock = trio.Lock()
        self._awaiting_join_since: dict[str, float] = {}
        self._containers_with_static_ip: frozenset[str] = frozenset()
        """The names of the containers that have a static IP."""
        self._starting_container_name = ""
        """The name of the container that the router itself is starting."""
        self._guessed_names: dict[IPAddress, str] = {}
        """The container for which each previous address was allocated, until `Join`."""
        self._pools_being_created: set[str] = set()
        """The pools of networks that Docker is creating."""
        self._used_pools: dict[str, IPNetwork] = {}
        """The allocation range of each pool from which Docker has requested a container's address."""
        self.auxiliary_addresses: frozenset[IPAddress] = frozenset()
        """The gateway and auxiliary addresses of all networks, which are never allocated."""

    def set_starting_container_name(self, name: str) -> None:
        """Expect an address request of the container `name`, until this is called with an empty name."""
        self._starting_container_name = name

    # -- pools --------------------------------------------------------------------------------------------------------

    async def request_pool(self, request: Request) -> Mapping[str, object]:
        """Handle Docker's `RequestPool`: validate the subnet and `--ip-range`, and return the pool."""
        version = 6 if request.get("V6") else 4
        default = next((subnet for subnet in self._address_manager.default_subnets if subnet.version == version), None)
        if default is None:
            raise LocalError(f"weave has no IPv{version} range; add one to `weave launch --ipalloc-range`")
        chosen = str(request.get("Pool") or "")
        part = str(request.get("SubPool") or "")
        subnet = parse_network(chosen) if chosen else default
        self._subnet_allocator.check_subnet_in_range(subnet)
        if part and not is_subnet_of(parse_network(part), subnet):
            raise LocalError(f"--ip-range {part} is not part of the subnet {subnet}")
        pool = f"{subnet} {part}".strip()
        if chosen:
            self._pools_being_created.add(pool)
        return {"PoolID": pool, "Pool": chosen or ANY[version], "Data": {GATEWAY: ANY[version]}}

    async def release_pool(self, request: Request) -> Mapping[str, object]:
        """Release the pool of a network that was removed or could not be created."""
        self._pools_being_created.discard(str(request.get("PoolID") or ""))
        self._used_pools.pop(str(request.get("PoolID") or ""), None)
        return {}

    @property
    def is_creating_network(self) -> bool:
        """Return whether Docker is creating a network."""
        return bool(self._pools_being_created)

    def mark_network_created(self, subnets: Collection[IPNetwork]) -> None:
        """Record that Docker has finished creating the network with these subnets.

        From now on, address requests in these subnets are for containers, not for gateways or auxiliary addresses.
        """
        self._pools_being_created = {
            pool for pool in self._pools_being_created if _parse_pool_id(pool)[0] not in subnets
        }

    # -- addresses ----------------------------------------------------------------------------------------------------

    async def request_address(self, request: Request) -> Mapping[str, object]:
        """Allocate an address for a container that is about to start."""
        pool = str(request.get("PoolID") or "")
        subnet, part = _parse_pool_id(pool)
        requested = str(request.get("Address") or "")
        if requested and pool in self._pools_being_created:
            return {
                "Address": f"{self._reserve_auxiliary_address(parse_address(requested), subnet)}/{subnet.prefixlen}"
            }
        self._used_pools[pool] = part
        start = await self._infer_container_ip_config(subnet, is_static=bool(requested))
        if start.previous_address is None:
            await self._previous_address_store.release_temporary_ips_if_crowded(part, self._list_local_ips())
        static_ip = parse_address(requested) if requested else None
        if (wanted := static_ip or start.previous_address) is not None:
            await self.on_address_wanted(wanted)
        with self._allocation_timeouts.explain(subnet, [part if static_ip is None else ip_network(static_ip)]):
            allocated = (
                await self._allocate_static(static_ip, subnet)
                if static_ip is not None
                else await self._claim_previous_address(start.previous_address, subnet)
                or await self._allocate_dynamic(part)
            )
        prefix_length = allocated.max_prefixlen if start.uses_full_length_prefix else subnet.prefixlen
        return {"Address": f"{allocated.ip}/{prefix_length}"}

    def _reserve_auxiliary_address(self, address: IPAddress, subnet: IPNetwork) -> IPAddress:
        """Reserve a gateway or an `--aux-address`, so that it is not allocated to a container."""
        if address.version != subnet.version or address not in subnet:
            raise LocalError(f"{address} is not part of the subnet {subnet}")
        self.auxiliary_addresses |= {address}
        return address

    async def _allocate_static(self, address: IPAddress, subnet: IPNetwork) -> IPInterface:
        self._subnet_allocator.check_static_ip(address, subnet)
        return await self._address_manager.allocate_provisionally(
            _new_provisional_owner_id(), StaticIpRequest(parse_ip_interface(f"{address}/{subnet.prefixlen}"))
        )

    async def _allocate_dynamic(self, pool: IPNetwork) -> IPInterface:
        owner_id = _new_provisional_owner_id()
        reclaiming = trio.CancelScope()
        allocated: list[IPInterface] = []

        async def allocate() -> None:
            try:
                allocated.append(await self._address_manager.allocate_provisionally(owner_id, DynamicIpRequest(pool)))
            finally:
                reclaiming.cancel()

        async def reclaim() -> None:
            with reclaiming:
                while True:
                    await trio.sleep(RECLAIM_AFTER_S)
                    with shield_from_cancellation("reclaiming a previous IP"):
                        await self._reclaim_previous_ip(pool)

        await run_concurrently(allocate, reclaim)
        return allocated[0]

    async def _reclaim_previous_ip(self, pool: IPNetwork) -> None:
        """Free the IP of a stopped container, or else a secondary address of a running container."""
        store = self._previous_address_store
        async with self._reclaim_lock:
            used = self._list_local_ips()
            if store.occupancy(pool, used) < CROWDED_OCCUPANCY:
                return
            unused = store.find_reclaimable_ip(pool, used)
            freed = await self._detach_secondary_ips(pool) if unused is None else [unused]
            if freed:
                log.info(
                    "reclaiming a previous IP, because its pool is full", extra=fields(address=freed[0], pool=pool)
                )
                await store.reclaim_ips(freed, *PREVIOUS_KINDS)

    async def _detach_secondary_ips(self, pool: IPNetwork) -> list[IPAddress]:
        """Remove the permanent IP from one interface whose primary IP is known to be temporary."""
        store = self._previous_address_store
        temporary = {ip for ip in store.list_ips(ReservationKind.TEMPORARY) if ip in pool}
        permanent = {ip for ip in store.list_ips(ReservationKind.PERMANENT) if ip in pool} - temporary
        for attachment in self._attachment_manager.attachments():
            addresses = [own for own in attachment.addresses if own.ip in permanent]
            if addresses and any(own.ip in temporary for own in attachment.addresses):
                requests = tuple(map(StaticIpRequest, addresses))
                await self._attachment_manager.detach(
                    DetachSpec(
                        container=attachment.container, interface=attachment.interface, address_requests=requests
                    )
                )
                return [address.ip for address in addresses]
        return []

    def _list_local_ips(self) -> set[IPAddress]:
        """Return the IPs of this host's running and starting containers."""
        attachments = self._attachment_manager.attachments()
        running = (row for row in attachments if not row.container.startswith(PLACEHOLDER_PREFIX))
        return {
            *(address.ip for attachment in running for address in attachment.addresses),
            *(address.ip for _, address in self.provisional_allocations()),
            *self._previous_address_store.list_ips(ReservationKind.JOINING),
        }

    async def _claim_previous_address(
        self, previous_address: IPAddress | None, subnet: IPNetwork
    ) -> IPInterface | None:
        """Allocate a container's previous address again, unless that address is in use."""
        if previous_address is None:
            return None
        store = self._previous_address_store
        allocated = await store.reallocate_previous_ip(_new_provisional_owner_id(), previous_address, subnet)
        for reservation in store.list_reservations(*PREVIOUS_KINDS):
            if allocated is not None and previous_address in reservation.addresses:
                self._guessed_names[previous_address] = reservation.name
        return allocated

    def verify_guess(self, name: str, addresses: Collection[IPAddress]) -> None:
        """Raise `LocalError` if the joining container `name` has got the previous address of another container."""
        for address in addresses:
            guessed = self._guessed_names.get(address, name)
            if guessed != name and address not in self._previous_address_store.list_previous_ips(name):
                raise LocalError(f"{address} is reserved for {guessed}, which is starting too; repeat the command")

    async def _infer_container_ip_config(self, subnet: IPNetwork, *, is_static: bool) -> StartingContainerIpConfig:
        """Identify the container for which Docker requests an address."""
        used = self._list_local_ips()
        previous = [
            (name, address)
            for name in self._previous_address_store.list_container_names()
            for address in reversed(self._previous_address_store.list_previous_ips(name))
            if self._subnet_allocator.find_subnet(address) == subnet
        ]
        last = {name: address for name, address in previous if address not in used}
        is_common = subnet in self._address_manager.default_subnets
        if is_common:  # a container in several networks fails to start unless the driver identifies it
            await self._daemon.ping_if_unresponsive()
        containers = await self._cache.refresh()
        if containers is None:
            if len(last) > 1 and not is_static and not self._daemon.is_serving_api():
                raise LocalError(DEFERRED)
            reservations = self._previous_address_store.list_reservations(ReservationKind.PERMANENT)
            uses_host_prefix = is_common and any(len(reservation.addresses) > 1 for reservation in reservations)
            is_only_container = len(last) == 1 and not self._daemon.is_serving_api()
            return StartingContainerIpConfig(next(iter(last.values())) if is_only_container else None, uses_host_prefix)
        await self.sync_ip_reservations(containers)
        stopped = {container.name for container in containers if not container.is_running}
        preferred = self._previous_address_store.find_preferred_ips(subnet, stopped)
        last = {name: address for name, address in preferred.items() if address not in used} | last
        several = {
            container.name for container in containers if len(container.network_names) > 1 and is_common
        } & stopped
        served = {name for name, _ in previous} - last.keys()
        starting = await self._find_starting(last.keys() & stopped | several, stopped - served, is_common=is_common)
        if len(starting) > 1:  # of two starting containers, none gets its previous IP
            return StartingContainerIpConfig(None, bool(await self.container_locks.find_locked(several, limit=1)))
        return StartingContainerIpConfig(last.get(min(starting, default="")), bool(starting & several))

    async def _find_starting(self, candidates: set[str], requesters: set[str], *, is_common: bool) -> set[str]:
        """Return the starting candidates. If there is just one, add any other possible requester that starts."""
        expected = candidates & {self._starting_container_name}
        starting = expected or await self.container_locks.find_locked(candidates, limit=2)
        if len(starting) != 1:
            return starting
        containers = self._cache.containers.values()
        networks = {network for own in containers if own.name in starting for network in own.network_names}
        networks.update(self._network_registry.docker_network_names() if is_common else ())
        unprobed = requesters - (expected or candidates)
        rivals = [other for other in containers if other.name in unprobed and other.network_names & networks]
        rivals.sort(key=lambda rival: rival.state != "restarting")  # the newest follow
        names = [rival.name for rival in rivals[:MAX_INSPECTED]]
        return starting | await self.container_locks.find_locked(names, limit=1)

    async def release_address(self, request: Request) -> Mapping[str, object]:
        """Release a container's IP if Docker never called `Join`. Otherwise `Leave` releases the IP.

        The response waits for the container's turn to restart.
        """
        address = parse_address(str(request.get("Address") or "").partition("/")[0])
        self.release_provisional_addresses([address])
        for name in self._previous_address_store.list_container_names():
            if address in self._previous_address_store.list_previous_ips(name):
                await self._restart_queue.wait_for_turn(name)
                break
        return {}

    def _has_previous_ips(self, name: str) -> bool:
        return self._list_local_ips().issuperset(self._previous_address_store.list_previous_ips(name))

    def release_provisional_addresses(self, addresses: Collection[IPAddress]) -> None:
        """Release the provisional IPAM allocations of these IPs, at Docker's `Join` or after a failed start."""
        self._guessed_names = {ip: name for ip, name in self._guessed_names.items() if ip not in addresses}
        for owner, held in self.provisional_allocations():
            if held.ip in addresses:
                self._address_manager.ipam.start_release(owner, held.ip)

    async def release_ips_on_join_timeout(self, now: float) -> None:
        """Release the IPs of containers for which Docker never called `Join`."""
        held = self.provisional_allocations()
        self._awaiting_join_since = {owner: self._awaiting_join_since.get(owner, now) for owner, _ in held}
        for owner, interface in held:
            if now - self._awaiting_join_since[owner] >= UNUSED_S:
                log.info(
                    "releasing an address whose container never joined the Docker network",
                    extra=fields(address=interface),
                )
                self._guessed_names.pop(interface.ip, None)
                with suppress(NotFound):
                    await self._address_manager.release(owner, interface.ip)

    def provisional_allocations(self) -> list[tuple[str, IPInterface]]:
        """Return the provisional IPAM owner id and the IP of each container for which Docker has not called `Join`."""
        owned = self._address_manager.ipam.owned() if self._address_manager.has_ipam_range else {}
        return [
            (owner, address)
            for owner, addresses in sorted(owned.items())
            if owner.startswith(OWNER_PREFIX)
            for address in addresses
        ]

    # -- previous addresses and static IPs ----------------------------------------------------------------------------

    def reusable_previous_addresses(self, name: str, interface: Collection[IPInterface]) -> list[IPInterface]:
        """Return the container's previous IPs that are still unused and can be added to this interface.

        If many containers start concurrently, the driver cannot tell which container an address request is for, and
        allocates a new IP. The previous IP is then added as a second address, because clients may still use it. A
        container with a static IP, or in a crowded pool, gets only one IP.
        """
        used = self._list_local_ips()
        pools = (
            pool for pool in self._used_pools.values() if any(is_subnet_of(pool, own.network) for own in interface)
        )
        crowded = [pool for pool in pools if self._previous_address_store.occupancy(pool, used) > CROWDED_OCCUPANCY]
        prefixes = {self._subnet_allocator.find_subnet(address.ip): address.network.prefixlen for address in interface}
        return [
            parse_ip_interface(f"{address}/{prefixes[self._subnet_allocator.find_subnet(address)]}")
            for address in self._previous_address_store.list_previous_ips(name)
            if name not in self._containers_with_static_ip
            and self._subnet_allocator.find_subnet(address) in prefixes
            and address not in used
            and not any(address in pool for pool in crowded)
        ]

    async def record_temporary_ips(
        self, name: str, interface: Collection[IPInterface], previous: Collection[IPInterface]
    ) -> None:
        """Record which of Docker's IPs of an interface are temporary, before the interface gets its previous IPs."""
        store = self._previous_address_store
        subnets = {address.network for address in previous}
        previous_ips = {address.ip for address in previous}
        kept = [ip for ip in store.find_ips(ReservationKind.TEMPORARY, name) if ip not in previous_ips]
        added = [address.ip for address in interface if address.network in subnets]
        await store.reserve_ips(ReservationKind.TEMPORARY, name, kept + added)

    async def save_addresses_for_restart(self, name: str, interfaces: Sequence[Collection[IPInterface]]) -> None:
        """Store a container's IPs, one per subnet, so that it gets the same IPs at its next start."""
        store = self._previous_address_store
        known = store.find_ips(ReservationKind.PERMANENT, name)
        requested: list[IPAddress] = []
        for addresses in interfaces:
            for subnet in {self._subnet_allocator.find_subnet(address.ip) for address in addresses}:
                candidates = sorted(
                    (
                        address.ip
                        for address in addresses
                        if self._subnet_allocator.find_subnet(address.ip) == subnet and address.ip not in requested
                    ),
                    key=lambda address: (address not in known, address.version, address),
                )
                requested += candidates[:1]
        await store.reserve_ips(ReservationKind.PERMANENT, name, requested)
        other_ips = {address.ip for addresses in interfaces for address in addresses}.difference(requested)
        temporary = [ip for ip in store.find_ips(ReservationKind.TEMPORARY, name) if ip in other_ips]
        await store.reserve_ips(ReservationKind.TEMPORARY, name, temporary)

    async def reserve_missing_ips(self, name: str, addresses: Collection[IPAddress]) -> None:
        """Reserve one of a container's IPs in each subnet in which the container has no reserved IP.

        An existing reservation is never replaced, because the container's current IP may be temporary. A renamed
        container has its previous IP among the preferred IPs.
        """
        store, find_subnet = self._previous_address_store, self._subnet_allocator.find_subnet
        reserved = store.find_ips(ReservationKind.PERMANENT, name)
        subnets = {None, *map(find_subnet, reserved)}
        missing = [address for address in addresses if find_subnet(address) not in subnets]
        if not missing:
            return
        preferred = store.list_ips(ReservationKind.PREFERRED)
        by_subnet: dict[IPNetwork | None, IPAddress] = {}
        for address in sorted(missing, key=lambda address: address not in preferred):
            by_subnet.setdefault(find_subnet(address), address)
        await store.reserve_ips(ReservationKind.PERMANENT, name, (*reserved, *by_subnet.values()))

    def with_subnet_prefix_length(self, interface: IPInterface) -> IPInterface:
        """Return an address with its network's prefix length, even if Docker was given a /32 or /128."""
        subnet = self._subnet_allocator.find_subnet(interface.ip)
        uses_host_prefix = interface.network.prefixlen == interface.max_prefixlen
        if subnet is None or not uses_host_prefix:
            return interface
        return parse_ip_interface(f"{interface.ip}/{subnet.prefixlen}")

    def replace_auxiliary_addresses(
        self, outdated: frozenset[IPAddress], current: Iterable[Iterable[IPAddress]]
    ) -> None:
        """Replace the `outdated` reserved addresses by those of the networks that Docker lists now."""
        self.auxiliary_addresses = (self.auxiliary_addresses - outdated).union(*current)

    async def sync_ip_reservations(self, containers: Collection[DockerContainer]) -> None:
        """Publish the static IPs of the containers, and release the reserved addresses of removed containers."""
        names = {container.name for container in containers}
        store = self._previous_address_store
        reservations = store.list_reservations(*PREVIOUS_KINDS, ReservationKind.INHERITED)
        for name in sorted({reservation.name for reservation in reservations} - names):
            await store.release_previous_ips(name)
        self._containers_with_static_ip = frozenset(container.name for container in containers if container.static_ips)
        static_ips = {address for container in containers for address in container.static_ips}
        in_range = tuple(
            sorted(
                (address for address in {*static_ips, *self.auxiliary_addresses} if self._is_in_ipam_range(address)),
                key=lambda address: (address.version, address),
            )
        )
        if in_range or STATIC_IPS in self._network_registry.local_docker_networks:
            await self._network_registry.put(STATIC_IPS, NetworkEntry("", (), in_range))

    def _is_in_ipam_range(self, address: IPAddress) -> bool:
        return any(
            address.version == range_.version and address in range_ for range_ in self._subnet_allocator.ipam_ranges
        )


def _new_provisional_owner_id() -> str:
    return OWNER_PREFIX + secrets.token_hex(8)


def _parse_pool_id(pool_id: str) -> tuple[IPNetwork, IPNetwork]:
    """Parse a pool id into its subnet and its allocation range.

    A network that Weave Net created keeps its pool id, `weave-SUBNET-RANGE`.
    """
    subnet, _, part = pool_id.removeprefix("weave-").replace("-", " ").partition(" ")
    return parse_network(subnet), parse_network(part or subnet)
