"""Assign IP addresses to containers and to the bridge, with IPAM enabled or disabled.

Without a range (`--ipalloc-range none`) the caller must specify each address, and the routers do not check that it is
unique.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from weave.api.address_request import AddressRequest, DynamicIpRequest, StaticIpRequest
from weave.api.errors import Conflict, FeatureDisabled, NotFound
from weave.controllers.containers.gossip.remote_endpoints import RemoteConflictChecker
from weave.defaults import EXTERN_OWNER_ID
from weave.errors import LocalError, WeaveError
from weave.hooks import AsyncHook, Hook, QueryHook
from weave.ipam.allocators import Allocators
from weave.ipam.errors import AddressNotHeld, AddressTaken
from weave.ipam.service import Reservation
from weave.model.addresses import EVERYWHERE, IPAddress, IPInterface, IPNetwork
from weave.net.datapath import Datapath
from weave.net.model import AttachRequest, Route

EXPOSE_OWNER_ID = "weave:expose"
"""The IPAM owner of the bridge's addresses, as in Weave Net."""


class AddressManager:
    """Allocates, claims and releases the IP addresses of containers and of the bridge."""

    def __init__(
        self,
        ipam: Allocators | None,
        datapath: Datapath,
        default_subnets: Sequence[IPNetwork],
        remote_endpoints: RemoteConflictChecker,
        network_ranges: Sequence[IPNetwork] = (),
    ) -> None:
        self._network_ranges = network_ranges
        self.default_subnets = tuple(default_subnets)
        self.default_subnet = default_subnets[0] if default_subnets else None
        """The default subnet for a request of a single address."""
        self._ipam = ipam
        self._datapath = datapath
        self._conflict_checker = remote_endpoints
        self.bridge_ip: IPInterface | None = None
        """The bridge's own address, once it has one."""
        self.on_bridge_addresses_changed = Hook[[]]()
        self.on_bridge_ip_chosen = AsyncHook[[IPInterface]]()
        """Awaited when an address has become the bridge's primary IP."""
        self.find_address_conflict = QueryHook[[str, IPAddress], str]()
        """Returns what else uses an IP that an owner claims. IPAM forgets such an IP when its host leaves."""
        self._reason_by_reserved_owner_id = {
            EXPOSE_OWNER_ID: "is this host; use `weave expose` and `weave hide`",
            EXTERN_OWNER_ID: "owns DNS names that have no container; use `weave dns add` and `weave dns rm`",
        }
        """The ids that are not containers, each with an explanation."""
        self._bridge_lock = trio.Lock()

    @property
    def has_ipam_range(self) -> bool:
        """Return whether IPAM is enabled on this router."""
        return self._ipam is not None

    @property
    def ipam(self) -> Allocators:
        """Return the allocator; raise `FeatureDisabled` if IPAM is disabled on this router."""
        if self._ipam is None:
            raise FeatureDisabled(
                "IPAM is disabled on this router (--ipalloc-range none); specify an address, such as 10.32.0.5/12",
                router_option="--ipalloc-range",
            )
        return self._ipam

    def reserve_owner_id(self, owner_id: str, explanation: str) -> None:
        """Reserve an id for a feature's own addresses, so that no API request can use the id for a container."""
        self._reason_by_reserved_owner_id[owner_id] = explanation

    def adopt_bridge_ip(self, address: IPInterface | None) -> None:
        """Use an address that the bridge has from a previous router process as the bridge's own address."""
        self.bridge_ip = address

    def refuse_reserved_owner_id(self, owner_id: str) -> None:
        """Raise `LocalError` if `owner_id` is an IPAM owner id that weave reserves for internal use."""
        if owner_id in self._reason_by_reserved_owner_id:
            raise LocalError(f"{owner_id} is not a container: it {self._reason_by_reserved_owner_id[owner_id]}")

    def expand_dual_stack_requests(self, requests: Sequence[AddressRequest]) -> list[AddressRequest]:
        """Expand a request for the default subnet into one request for each address family that has a range."""
        expanded: list[AddressRequest] = []
        for request in requests:
            is_default = (
                isinstance(request, DynamicIpRequest) and request.subnet is None and len(self.default_subnets) > 1
            )
            expanded += map(DynamicIpRequest, self.default_subnets) if is_default else [request]
        return list(dict.fromkeys(expanded))

    def reserve_ip(self, owner_id: str, request: AddressRequest) -> Reservation:
        """Reserve an IP address for a request. The caller may configure the IP before the allocation is persisted."""
        match request:
            case DynamicIpRequest(subnet):
                return self.ipam.reserve(owner_id, subnet)
            case StaticIpRequest(interface):
                self._validate_static_ip(owner_id, interface)
                if self._ipam is None:
                    return Reservation(interface, partial(_confirm_without_ipam, interface), lambda: None)
                reservation = self._ipam.reserve_specific_ip(owner_id, interface)
                return replace(reservation, settled=partial(_wait_for_reservation, reservation))

    async def cancel_reservation(self, owner_id: str, reservation: Reservation, known: Collection[IPInterface]) -> None:
        """Release a reserved IP that was not used, unless it is in `known`: the IPs that `owner_id` must keep."""
        reservation.abandon()
        try:
            address = await reservation.settled()
        except WeaveError:
            return
        if address not in known:
            with suppress(NotFound):
                await self.release(owner_id, address.ip)

    async def allocate(self, owner_id: str, request: AddressRequest) -> IPInterface:
        """Allocate the requested address to `owner_id`, and return the address once the allocation is persisted."""
        match request:
            case DynamicIpRequest(subnet):
                return await self.ipam.allocate(owner_id, subnet)
            case StaticIpRequest(interface):
                if self._ipam is None:
                    self._validate_static_ip(owner_id, interface)
                else:
                    await self.claim(owner_id, interface)
                return interface

    async def allocate_provisionally(self, owner_id: str, request: AddressRequest) -> IPInterface:
        """Allocate an address without waiting for the disk. A crash may lose it, so an attach must claim it again."""
        reservation = self.reserve_ip(owner_id, request)
        return reservation.decided or await reservation.settled()

    async def claim(self, owner_id: str, interface: IPInterface) -> None:
        """Assign this address to `owner_id`; raise `Conflict` if another container has it."""
        self._validate_static_ip(owner_id, interface)
        try:
            await self.ipam.claim(owner_id, interface)
        except AddressTaken as exc:
            raise Conflict(str(exc)) from exc

    def _validate_static_ip(self, owner_id: str, interface: IPInterface) -> None:
        """Reject an IP that is a network or broadcast address, or that is in use on another host.

        An IP that is already allocated to `owner_id` is accepted. IPAM alone cannot detect every conflict: it does not
        track IPs outside its range, or IPs that a cloned host has allocated.
        """
        if interface not in self.lookup(owner_id, None):
            _refuse_network_or_broadcast_ip(interface)
            if any(interface.ip in network for network in self._network_ranges) and not self.is_in_ipam_range(
                interface.ip
            ):
                raise Conflict(
                    f"{interface.ip} is in the part of --network-range that is reserved for other clusters; "
                    "choose an address in --ipalloc-range"
                )
            if (user := self.find_address_conflict.first_result(owner_id, interface.ip)) is not None:
                raise Conflict(f"{interface.ip} is in use by {user}; choose another address")
            container = "" if owner_id == EXPOSE_OWNER_ID else owner_id.partition("/")[0]
            self._conflict_checker.check_address_unused(container, interface.ip)

    async def release(self, owner_id: str, address: IPAddress | None) -> None:
        """Release one or all addresses of `owner_id`; raise `NotFound` if `owner_id` does not own the given address."""
        if self._ipam is None:
            return
        try:
            await self._ipam.release(owner_id, address)
        except AddressNotHeld as exc:
            raise NotFound(str(exc)) from exc

    def lookup(self, owner_id: str, subnet: IPNetwork | None) -> list[IPInterface]:
        """Return the addresses allocated to `owner_id`."""
        return [] if self._ipam is None else self._ipam.lookup(owner_id, subnet)

    def is_in_ipam_range(self, address: IPAddress) -> bool:
        """Return whether an address is in a range that the routers manage."""
        views = [] if self._ipam is None else self._ipam.views()
        return any(address in view.network for view in views)

    def allocations_by_owner(self) -> Mapping[str, Sequence[IPInterface]]:
        """Return the local IPAM allocations, by owner."""
        return {} if self._ipam is None else self._ipam.owned()

    def allocated_interfaces(self) -> frozenset[IPInterface]:
        """Return the local IPAM allocations, each with the prefix length of its subnet."""
        return frozenset(held for addresses in self.allocations_by_owner().values() for held in addresses)

    def allocated_addresses(self) -> frozenset[IPInterface]:
        """Return the addresses that the allocator of this host has assigned, with their prefix lengths."""
        return frozenset(held for addresses in self.allocations_by_owner().values() for held in addresses)

    def is_allocated_to_other_owner(self, owner_id: str, address: IPAddress) -> bool:
        """Return whether the allocator of this host has assigned an address to another owner."""
        return any(
            other != owner_id and any(address == held.ip for held in addresses)
            for other, addresses in self.allocations_by_owner().items()
        )

    async def ensure_bridge_ip(self) -> IPInterface | None:
        """Return the bridge's IP address, allocating it on first use; None if IPAM is disabled.

        Containers use this IP as their DNS server and gateway, so it must exist when the first container is attached.
        """
        if self._ipam is None or self.bridge_ip is not None:
            return self.bridge_ip
        async with self._bridge_lock:
            if self.bridge_ip is None:
                address = await self._ipam.allocate(EXPOSE_OWNER_ID, None)
                await self._datapath.add_bridge_address(address)
                self.bridge_ip = address
                self.on_bridge_addresses_changed()
                await self.on_bridge_ip_chosen(address)
            return self.bridge_ip

    def dual_stack_default_routes(self, request: AttachRequest) -> list[Route]:
        """Return a dual-stack container's second default route: IPv6 if `request.gateway` is IPv4, and vice versa.

        The route is returned only if the bridge has an address in the container's subnet of that second IP version.
        """
        subnets = {address.network for address in request.addresses}
        return [
            Route(EVERYWHERE[held.version], held.ip)
            for held in self.lookup(EXPOSE_OWNER_ID, None)
            if request.gateway is not None and held.version != request.gateway.version and held.network in subnets
        ]


async def _confirm_without_ipam(interface: IPInterface) -> IPInterface:
    return interface


async def _wait_for_reservation(reservation: Reservation) -> IPInterface:
    try:
        return await reservation.settled()
    except AddressTaken as exc:
        raise Conflict(str(exc)) from exc


def _refuse_network_or_broadcast_ip(interface: IPInterface) -> None:
    """Raise `LocalError` for the network address or the broadcast address of an IPv4 subnet."""
    subnet = interface.network
    if interface.version == 4 and subnet.prefixlen < 31 and interface.ip in (subnet[0], subnet[-1]):
        raise LocalError(
            f"{interface.ip} is a broadcast address of {subnet}, which a container cannot use; choose "
            f"another address, or let weave choose with net:{subnet}"
        )


def refuse_prefix_length_mismatch(requests: Iterable[AddressRequest], allocated: Iterable[IPInterface]) -> None:
    """Raise `Conflict` if a requested IP is already assigned or requested with a different prefix length."""
    lengths = {address.ip: address for address in allocated}
    for request in requests:
        if isinstance(request, StaticIpRequest):
            known = lengths.setdefault(request.cidr.ip, request.cidr)
            if known != request.cidr:
                raise Conflict(
                    f"cannot assign {request.cidr}: {known} is the same address with another prefix "
                    f"length; remove {known} first"
                )


def matches_address_request(
    address: IPInterface, requests: Sequence[AddressRequest], default_subnets: Sequence[IPNetwork]
) -> bool:
    """Return whether a request asks for this IP, or for any IP in its subnet."""
    for request in requests:
        match request:
            case StaticIpRequest(interface):
                if interface.ip == address.ip:
                    return True
            case DynamicIpRequest(subnet):
                if address.network in ([subnet] if subnet is not None else default_subnets):
                    return True
    return False
