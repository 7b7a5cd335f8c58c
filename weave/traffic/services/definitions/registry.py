"""Add, change and remove services for the whole network, and allocate their service IPs.

A service IP comes from the allocator of the host on which the service was added, like a container's address. Address
space may move to another host, so every host reserves all service IPs in its allocator.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from store import Store
from weave.api.address_request import DEFAULT_REQUEST, AddressRequest, DynamicIpRequest, StaticIpRequest
from weave.api.errors import Conflict, NotFound
from weave.api.traffic.services import ServiceSpec, check_service_name, service_label_selector
from weave.api.traffic.via import target_ip_version
from weave.controllers.containers.gossip.remote_endpoints import ServiceIps
from weave.controllers.containers.ips.addresses import AddressManager, matches_address_request
from weave.controllers.lww import LwwMap
from weave.controllers.replicated import ReplicatedMap
from weave.defaults import SERVICE_OWNER_PREFIX
from weave.errors import LocalError, WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, ip_interface
from weave.model.names import PeerName
from weave.traffic.services.definitions.changes import describe_changes
from weave.traffic.services.definitions.networks import Member, missing_subnets
from weave.traffic.services.definitions.ownership import (
    Declarer,
    add_owner,
    check_declaration,
    is_from_label,
    is_sole_owner,
)
from weave.traffic.services.definitions.placement import ServiceMemberFinder
from weave.traffic.services.definitions.previous_ips import PREVIOUS_IPS
from weave.traffic.services.external_ips import ExternalIpController
from weave.traffic.services.gossip import MAX_ADDRESSES, Placement, Service
from weave.traffic.services.state import ServiceState

log = logging.getLogger("weave.services")

MAX_SERVICES = 1000
"""The maximum number of services. Each service costs a few kilobytes of kernel memory in every container."""
VERSIONS_PER_COMMAND = 2 * MAX_ADDRESSES
"""A command advances the version to the next such block. An automatic change adds 1, and so loses against a command."""
CLAIM_TIMEOUT_S = 3.0
"""The wait for a service's previous IP, which may be in the range of an unreachable host."""

Reserve = Callable[[Iterable[ServiceIps]], None]
"""Reserves the IPs of these services in the allocator."""


class ServiceRegistry:
    """Publishes service definitions in the gossip channel `services`, and owns their service IP allocations."""

    def __init__(
        self,
        state: ServiceState,
        replica: ReplicatedMap[str, Service],
        me: PeerName,
        address_manager: AddressManager,
        reserve: Reserve,
        external_ips: ExternalIpController,
        members: ServiceMemberFinder,
        store: Store,
    ) -> None:
        self._store = store
        self._member_finder = members
        self._state = state
        self.replicated_definitions = replica
        self._local_peer = me
        self._address_manager = address_manager
        self._reserve_address = reserve
        self._external_ip_controller = external_ips
        self._lock = trio.Lock()
        state.on_definitions_changed.subscribe(self.reserve_addresses)

    async def add(
        self, spec: ServiceSpec, requests: Sequence[AddressRequest], declarer: Declarer | None = None
    ) -> Service | None:
        """Add or replace a service; return the previous definition, if any. A replaced service keeps its service IPs.

        The label of a container (`declarer`) may extend an existing service to further subnets. Without `requests`, the
        service gets an IP in each network of its backends.
        """
        async with self._lock:
            present = self._state.definitions.get(spec.name)
            if present is None and len(self._state.definitions.live_values()) >= MAX_SERVICES:
                raise LocalError(f"limit of {MAX_SERVICES} services reached; remove one with `weave service rm`")
            if declarer is None:
                await self._add_by_command(spec, requests, present)
            elif present is None:
                await self._create_by_label(spec, requests, declarer)
            else:
                await self._change_by_label(spec, requests, present, declarer)
            return present

    async def _add_by_command(
        self, spec: ServiceSpec, requests: Sequence[AddressRequest], present: Service | None
    ) -> None:
        placement, subnets = self._plan_networks(spec, present, requests)
        external_ips = await self._external_ip_controller.allocate(spec)
        if spec.targets and (requests or present is None):
            requests = self._in_ip_family_of_targets(spec, requests or [DEFAULT_REQUEST])
        if present is None:
            service = Service(spec, (), external_ips, placement)
            await self._create_service(service, requests or self._requests_for_new_service(subnets), is_command=True)
            return
        if spec.targets and requests:
            addresses = await self._replace_service_ips(present, requests)
        else:
            further = [*map(DynamicIpRequest, missing_subnets(present, subnets))]
            addresses = await self._add_service_ips(present, further)
        service = Service(spec, addresses, external_ips, placement)
        _require_matching_service_ips(service, requests)
        await self._change_service(present, service, is_command=True)

    async def _create_by_label(self, spec: ServiceSpec, requests: Sequence[AddressRequest], declarer: Declarer) -> None:
        previous_ips = await PREVIOUS_IPS.get(self._store, spec.name) or ()
        external_ips = await self._external_ip_controller.allocate(spec, preferred=previous_ips)
        service = Service(spec, (), external_ips, owners=(declarer.workload,), author=declarer.container)
        await self._create_service(service, requests, previous_ips, is_command=False)

    async def _change_by_label(
        self, spec: ServiceSpec, requests: Sequence[AddressRequest], present: Service, declarer: Declarer
    ) -> None:
        check_declaration(present, spec, declarer)
        existing = [DynamicIpRequest(address.network) for address in present.addresses]
        further = [request for request in requests if request not in existing]
        if len(further) == len(requests) and not is_sole_owner(present, declarer.workload):
            _require_shareable(present, spec)
        external_ips = await self._external_ip_controller.allocate(spec)
        addresses = await self._add_service_ips(present, further)
        service = replace(present, spec=spec, addresses=addresses, external_ips=external_ips)
        if is_from_label(present):
            author = present.author if spec == present.spec and present.author else declarer.container
            service = replace(service, owners=add_owner(present.owners, declarer.workload), author=author)
        await self._change_service(present, service, is_command=False)

    async def _change_service(self, present: Service, service: Service, *, is_command: bool) -> None:
        name = service.spec.name
        if service != present or self._state.conflicting_definitions(name):
            await self._store_service(service, is_command=is_command)
        for change in describe_changes(present, service):  # a container's label updates a service without a command
            log.info("service changed", extra=fields(service=name, change=change))

    def _plan_networks(
        self, spec: ServiceSpec, present: Service | None, requests: Sequence[AddressRequest]
    ) -> tuple[Placement, frozenset[IPNetwork]]:
        if requests:
            return Placement.FIXED, frozenset()
        return self._member_finder.build_planner().plan_for_command(
            spec, present, self._member_finder.find_members(spec)
        )

    def _in_ip_family_of_targets(self, spec: ServiceSpec, requests: Sequence[AddressRequest]) -> list[AddressRequest]:
        """Replace a request for the default subnets by one for the default subnet of the targets' IP family."""
        version = target_ip_version(spec.targets[0])
        common = next((subnet for subnet in self._address_manager.default_subnets if subnet.version == version), None)
        return [
            *dict.fromkeys(DynamicIpRequest(common) if request == DEFAULT_REQUEST else request for request in requests)
        ]

    def _requests_for_new_service(self, subnets: frozenset[IPNetwork]) -> list[AddressRequest]:
        isolated = subnets.difference(self._address_manager.default_subnets)
        requests: list[AddressRequest] = [*map(DynamicIpRequest, sorted(isolated, key=str))]
        return requests if isolated and isolated == subnets else [DEFAULT_REQUEST, *requests]

    async def _add_service_ips(self, service: Service, requests: Sequence[AddressRequest]) -> tuple[IPInterface, ...]:
        """Return the IPs of a service, followed by a new IP for each request."""
        _check_address_limit(service.spec.name, len(service.addresses) + len(requests))
        added = [
            await self._address_manager.allocate(SERVICE_OWNER_PREFIX + service.spec.name, request)
            for request in requests
        ]
        return (*service.addresses, *added)

    async def _replace_service_ips(
        self, service: Service, requests: Sequence[AddressRequest]
    ) -> tuple[IPInterface, ...]:
        """Return exactly the requested IPs. The networks of a service with `--via` decide who reaches the LAN."""
        defaults = self._address_manager.default_subnets
        kept = tuple(address for address in service.addresses if matches_address_request(address, requests, defaults))
        further = [
            request
            for request in requests
            if not any(matches_address_request(address, [request], defaults) for address in kept)
        ]
        return await self._add_service_ips(replace(service, addresses=kept), further)

    async def follow_backends(self, name: str, members: Sequence[Member]) -> None:
        """Give a service an IP in the networks of the local containers that it selects, where its placement says so."""
        present = self._state.definitions.get(name)
        if present is None or self._state.conflicting_definitions(name):  # a new version would hide the conflict
            return
        awaits_backend = present.placement is Placement.AWAITS_BACKEND
        if not awaits_backend and not missing_subnets(present, frozenset().union(*members)):
            return
        planner = self._member_finder.build_planner()
        missing = planner.find_missing_subnets(present, members)
        if not missing and not (awaits_backend and planner.has_known_network(members)):
            return
        async with self._lock:
            addresses = await self._add_service_ips(present, [*map(DynamicIpRequest, missing)])
            if self._state.definitions.get(name) != present:  # that change triggers the next attempt
                return
            is_labelled = present.spec.selector == service_label_selector(name)
            placement = present.placement if is_labelled else Placement.FOLLOWS_BACKENDS
            await self._store_service(replace(present, addresses=addresses, placement=placement), is_command=False)

    async def remove(self, name: str) -> None:
        """Remove a service from all hosts."""
        async with self._lock:
            if self._state.definitions.get(check_service_name(name)) is None:
                raise NotFound(f"there is no service {name}; to list the services, run `weave service ls`")
            await self._put(name, None, is_command=True)
            log.info("service removed", extra=fields(service=name))
            await self._release_unused_ips()

    async def release(self, name: str, owners: Collection[str], *, is_in_use: bool) -> None:
        """Remove owners from a service. Without an owner the service ends, unless a label `is_in_use` for it.

        Such a label was rejected, or is on a host whose router records no owners.
        """
        async with self._lock:
            present = self._state.definitions.get(name)
            if present is None or set(owners).isdisjoint(present.owners):
                return
            remaining = tuple(owner for owner in present.owners if owner not in owners)
            if remaining or is_in_use:
                await self._store_service(replace(present, owners=remaining), is_command=False)
                return
            await self._put(name, None, is_command=False)
            log.info("service removed, because no label declares it", extra=fields(service=name))
            await self._release_unused_ips()

    @property
    def has_allocated_ips(self) -> bool:
        """Return whether this host's allocator holds any service IP."""
        return any(owner.startswith(SERVICE_OWNER_PREFIX) for owner in self._address_manager.allocations_by_owner())

    async def collect_garbage(self) -> None:
        """Compact the service definitions, and release the service IPs that are no longer used.

        Also resolve conflicts between definitions that were created from identical container labels.
        """
        async with self._lock:
            await self.replicated_definitions.compact()
            for name in self._state.auto_resolvable_conflicts(self._local_peer):
                await self.replicated_definitions.put(name, self._state.definitions.get(name))
            await self._release_unused_ips()

    async def release_unused_ips(self) -> None:
        """Release the IPs that this host has allocated, and that their services no longer have."""
        async with self._lock:
            await self._release_unused_ips()

    def reserve_addresses(self, names: Iterable[str]) -> None:
        """Update the reservations of these services' IPs in the local allocator."""
        self._reserve_address(
            ServiceIps(
                SERVICE_OWNER_PREFIX + name,
                self._state.service_ips([name]),
                self._local_peer in self._state.definitions.entries_by_peer(name),
            )
            for name in names
        )

    async def _put(self, name: str, service: Service | None, *, is_command: bool) -> None:
        version = self._state.definitions.next_version(name) - 1
        end_of_block = version + -version % VERSIONS_PER_COMMAND
        await self.replicated_definitions.put(name, service, above_version=end_of_block if is_command else 0)

    async def _store_service(self, service: Service, *, is_command: bool) -> None:
        _require_ip_version_of_targets(service)
        await self._put(service.spec.name, service, is_command=is_command)
        log.info(
            "service set",
            extra=fields(
                service=service.spec.name, addresses=",".join(str(address.ip) for address in service.addresses)
            ),
        )

    async def _create_service(
        self,
        service: Service,
        requests: Sequence[AddressRequest],
        previous_ips: Sequence[IPAddress] = (),
        *,
        is_command: bool,
    ) -> None:
        """Allocate the service IPs and store the service. Release the IPs if any step fails."""
        owner_id = SERVICE_OWNER_PREFIX + service.spec.name
        expanded = self._address_manager.expand_dual_stack_requests(requests)
        _check_address_limit(service.spec.name, len(expanded))
        for request in expanded:
            if isinstance(request, StaticIpRequest) and request.cidr.ip in self._state.service_ips():
                raise Conflict(f"{request.cidr.ip} is the address of another service; choose another --address")
        try:
            addresses = [await self._allocate(owner_id, request, previous_ips) for request in expanded]
            addresses.sort(key=lambda address: (address.version, address.ip.packed))
            await self._store_service(replace(service, addresses=tuple(addresses)), is_command=is_command)
        except BaseException:
            with trio.CancelScope(shield=True), suppress(NotFound):
                await self._address_manager.release(owner_id, None)
            raise

    async def _allocate(self, owner_id: str, request: AddressRequest, previous_ips: Sequence[IPAddress]) -> IPInterface:
        """Allocate the service's previous IP in the requested subnet, or else any IP."""
        subnet = request.subnet if isinstance(request, DynamicIpRequest) else None
        for ip in previous_ips:
            if subnet is not None and ip in subnet and ip not in self._state.service_ips():
                previous = StaticIpRequest(ip_interface(f"{ip}/{subnet.prefixlen}"))
                with trio.move_on_after(CLAIM_TIMEOUT_S), suppress(WeaveError):  # the IP has another user now
                    return await self._address_manager.allocate(owner_id, previous)
        return await self._address_manager.allocate(owner_id, request)

    async def _release_unused_ips(self) -> None:
        for owner_id, addresses in sorted(self._address_manager.allocations_by_owner().items()):
            for address in addresses if owner_id.startswith(SERVICE_OWNER_PREFIX) else ():
                if address.ip not in self._state.service_ips([owner_id.removeprefix(SERVICE_OWNER_PREFIX)]):
                    with suppress(NotFound):
                        await self._address_manager.release(owner_id, address.ip)


def is_removed_by_command(definitions: LwwMap[str, Service], name: str) -> bool:
    """Return whether a service has the tombstone of `weave service rm`, which has the first version of a block."""
    winner = definitions.winning_write(name)
    return winner is not None and winner[1].value is None and winner[1].version % VERSIONS_PER_COMMAND == 1


def _require_shareable(service: Service, spec: ServiceSpec) -> None:
    """Raise `Conflict` if a container of an unrelated network would change a service, or get its external clients."""
    if spec != service.spec or service.external_ips:
        reason = "has an external IP" if spec == service.spec else "has different settings"
        raise Conflict(
            f"the service {spec.name} exists in another network and {reason}; choose another service name, "
            f"or run `weave service rm {spec.name}`"
        )


def _check_address_limit(name: str, count: int) -> None:
    if count > MAX_ADDRESSES:
        raise Conflict(
            f"the service {name} has reached the limit of {MAX_ADDRESSES} service IPs; choose another service name"
        )


def _require_ip_version_of_targets(service: Service) -> None:
    """Raise `Conflict` if a service IP has another IP version than the targets. A forwarder cannot translate."""
    for version in map(target_ip_version, service.spec.targets[:1]):
        if other := next((address.ip for address in service.addresses if address.version != version), None):
            raise Conflict(
                f"--to needs IPv{version} service IPs, but the service {service.spec.name} would have {other}; choose "
                "a target of that family, or an --address of the target's family"
            )


def _require_matching_service_ips(service: Service, requests: Sequence[AddressRequest]) -> None:
    """Raise `Conflict` if a requested address or subnet does not match the IPs that the service already has."""
    for request in requests:
        match request:
            case StaticIpRequest(interface):
                matches = interface.ip in [address.ip for address in service.addresses]
            case DynamicIpRequest(subnet):
                matches = subnet is None or subnet in [address.network for address in service.addresses]
        if not matches:
            addresses = ", ".join(str(address.ip) for address in service.addresses)
            raise Conflict(
                f"the service {service.spec.name} has the address {addresses}; to change the address, first "
                f"run `weave service rm {service.spec.name}`"
            )
