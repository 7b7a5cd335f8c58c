"""Assign IP addresses to containers and to the bridge, with IPAM enabled or disabled.

Without a range (`--ipalloc-range none`) the caller must specify each address, and the routers do not check that it is
unique.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from weave.addresses import EVERYWHERE, IPAddress, IPInterface, IPNetwork
from weave.api.address_request import AddressRequest, AnyInSubnet, SpecificAddress
from weave.api.errors import Conflict, FeatureOff, NotFound
from weave.controllers.containers.remote_endpoints import RemoteEndpoints
from weave.errors import LocalError, WeaveError
from weave.hooks import Hook
from weave.ipam import AddressNotHeld, AddressTaken, Allocators, Reservation
from weave.net import AttachRequest, Datapath, Route

EXPOSE_IDENT = "weave:expose"
"""The IPAM owner of the bridge's addresses, as in Weave Net."""
EXTERN_IDENT = "weave:extern"
"""The owner of DNS names that belong to no container, as in Weave Net."""


class AddressManager:
    """Allocates, claims and releases the IP addresses of containers and of the bridge."""

    def __init__(
        self,
        ipam: Allocators | None,
        datapath: Datapath,
        default_subnets: Sequence[IPNetwork],
        remote_endpoints: RemoteEndpoints,
        network_ranges: Sequence[IPNetwork] = (),
    ) -> None:
        self._network_ranges = network_ranges
        self.default_subnets = tuple(default_subnets)
        self.default_subnet = default_subnets[0] if default_subnets else None
        """The default subnet for a request of a single address."""
        self._ipam = ipam
        self._datapath = datapath
        self._remote_endpoints = remote_endpoints
        self.bridge: IPInterface | None = None
        """The bridge's own address, once it has one."""
        self.on_bridge_addresses = Hook[[]]()
        self._reserved_idents = {
            EXPOSE_IDENT: "is this host; use `weave expose` and `weave hide`",
            EXTERN_IDENT: "owns DNS names that have no container; use `weave dns-add` and `weave dns-remove`",
        }
        """The ids that are not containers, each with an explanation."""
        self._bridge_lock = trio.Lock()

    @property
    def has_range(self) -> bool:
        """Return whether IPAM is enabled on this router."""
        return self._ipam is not None

    @property
    def ipam(self) -> Allocators:
        """Return the allocator; raise `FeatureOff` if IPAM is disabled on this router."""
        if self._ipam is None:
            raise FeatureOff(
                "IPAM is disabled on this router (--ipalloc-range none); specify an address, such as 10.32.0.5/12"
            )
        return self._ipam

    def reserve_ident(self, ident: str, explanation: str) -> None:
        """Reserve an id for a feature's own addresses, so that no API request can use the id for a container."""
        self._reserved_idents[ident] = explanation

    def adopt_bridge_address(self, address: IPInterface | None) -> None:
        """Use an address that the bridge has from a previous router process as the bridge's own address."""
        self.bridge = address

    def refuse_reserved(self, ident: str) -> None:
        """Raise `LocalError` if `ident` is an IPAM owner id that weave reserves for internal use."""
        if ident in self._reserved_idents:
            raise LocalError(f"{ident} is not a container: it {self._reserved_idents[ident]}")

    def expand(self, requests: Sequence[AddressRequest]) -> list[AddressRequest]:
        """Expand a request for the default subnet into one request for each address family that has a range."""
        found: list[AddressRequest] = []
        for request in requests:
            is_default = isinstance(request, AnyInSubnet) and request.subnet is None and len(self.default_subnets) > 1
            found += map(AnyInSubnet, self.default_subnets) if is_default else [request]
        return list(dict.fromkeys(found))

    def reserve(self, ident: str, request: AddressRequest) -> Reservation:
        """Reserve an IP address for a request. The caller may configure the IP before the allocation is persisted."""
        match request:
            case AnyInSubnet(subnet):
                return self.ipam.reserve(ident, subnet)
            case SpecificAddress(interface):
                self._refuse_new(ident, interface)
                if self._ipam is None:
                    return Reservation(interface, partial(_known, interface), lambda: None)
                found = self._ipam.reserve_one(ident, interface)
                return replace(found, settled=partial(_or_conflict, found))

    async def release_unused(self, ident: str, reservation: Reservation, known: Collection[IPInterface]) -> None:
        """Release a reserved IP that was not used, unless it is in `known`: the IPs that `ident` must keep."""
        reservation.abandon()
        try:
            address = await reservation.settled()
        except WeaveError:
            return
        if address not in known:
            with suppress(NotFound):
                await self.release(ident, address.ip)

    async def fulfil(self, ident: str, request: AddressRequest) -> IPInterface:
        """Allocate the requested address to `ident`, and return the address once the allocation is persisted."""
        match request:
            case AnyInSubnet(subnet):
                return await self.ipam.allocate(ident, subnet)
            case SpecificAddress(interface):
                if self._ipam is None:
                    self._refuse_new(ident, interface)
                else:
                    await self.claim(ident, interface)
                return interface

    async def claim(self, ident: str, interface: IPInterface) -> None:
        """Assign this address to `ident`; raise `Conflict` if another container has it."""
        self._refuse_new(ident, interface)
        try:
            await self.ipam.claim(ident, interface)
        except AddressTaken as exc:
            raise Conflict(str(exc)) from exc

    def _refuse_new(self, ident: str, interface: IPInterface) -> None:
        """Reject an IP that is a network or broadcast address, or that is in use on another host.

        An IP that is already allocated to `ident` is accepted. IPAM alone cannot detect every conflict: it does not
        track IPs outside its range, or IPs that a cloned host has allocated.
        """
        if interface not in self.lookup(ident, None):
            _refuse_broadcast(interface)
            if any(interface.ip in network for network in self._network_ranges) and not self.is_in_range(interface.ip):
                raise Conflict(
                    f"{interface.ip} is in the part of --network-range that is reserved for other clusters; "
                    "choose an address in --ipalloc-range"
                )
            container = "" if ident == EXPOSE_IDENT else ident.partition("/")[0]
            self._remote_endpoints.refuse_address(container, interface.ip)

    async def release(self, ident: str, address: IPAddress | None) -> None:
        """Release one or all addresses of `ident`; raise `NotFound` if `ident` does not own the given address."""
        if self._ipam is None:
            return
        try:
            await self._ipam.release(ident, address)
        except AddressNotHeld as exc:
            raise NotFound(str(exc)) from exc

    def lookup(self, ident: str, subnet: IPNetwork | None) -> list[IPInterface]:
        """Return the addresses allocated to `ident`."""
        return [] if self._ipam is None else self._ipam.lookup(ident, subnet)

    def is_in_range(self, address: IPAddress) -> bool:
        """Return whether an address is in a range that the routers manage."""
        views = [] if self._ipam is None else self._ipam.views()
        return any(address in view.network for view in views)

    def owned(self) -> Mapping[str, Sequence[IPInterface]]:
        """Return the local IPAM allocations, by owner."""
        return {} if self._ipam is None else self._ipam.owned()

    def held(self) -> frozenset[IPAddress]:
        """Return the addresses that the allocator of this host has assigned."""
        return frozenset(held.ip for addresses in self.owned().values() for held in addresses)

    def is_held_by_another(self, ident: str, address: IPAddress) -> bool:
        """Return whether the allocator of this host has assigned an address to another owner."""
        return any(
            other != ident and any(address == held.ip for held in addresses)
            for other, addresses in self.owned().items()
        )

    async def bridge_address(self) -> IPInterface | None:
        """Return the bridge's IP address, allocating it on first use; None if IPAM is disabled.

        Containers use this IP as their DNS server and gateway, so it must exist when the first container is attached.
        """
        if self._ipam is None or self.bridge is not None:
            return self.bridge
        async with self._bridge_lock:
            if self.bridge is None:
                address = await self._ipam.allocate(EXPOSE_IDENT, None)
                await self._datapath.add_bridge_address(address)
                self.bridge = address
                self.on_bridge_addresses()
            return self.bridge

    def further_default_routes(self, request: AttachRequest) -> list[Route]:
        """Return a dual-stack container's second default route: IPv6 if `request.gateway` is IPv4, and vice versa.

        The route is returned only if the bridge has an address in the container's subnet of that second IP version.
        """
        subnets = {address.network for address in request.addresses}
        return [
            Route(EVERYWHERE[held.version], held.ip)
            for held in self.lookup(EXPOSE_IDENT, None)
            if request.gateway is not None and held.version != request.gateway.version and held.network in subnets
        ]


async def _known(interface: IPInterface) -> IPInterface:
    return interface


async def _or_conflict(reservation: Reservation) -> IPInterface:
    try:
        return await reservation.settled()
    except AddressTaken as exc:
        raise Conflict(str(exc)) from exc


def _refuse_broadcast(interface: IPInterface) -> None:
    """Raise `LocalError` for the network address or the broadcast address of an IPv4 subnet."""
    subnet = interface.network
    if interface.version == 4 and subnet.prefixlen < 31 and interface.ip in (subnet[0], subnet[-1]):
        raise LocalError(
            f"{interface.ip} is a broadcast address of {subnet}, which a container cannot use; choose "
            f"another address, or let weave choose with net:{subnet}"
        )


def refuse_other_lengths(requests: Iterable[AddressRequest], held: Iterable[IPInterface]) -> None:
    """Raise `Conflict` if a requested IP is already assigned or requested with a different prefix length."""
    lengths = {address.ip: address for address in held}
    for request in requests:
        if isinstance(request, SpecificAddress):
            known = lengths.setdefault(request.interface.ip, request.interface)
            if known != request.interface:
                raise Conflict(
                    f"cannot assign {request.interface}: {known} is the same address with another prefix "
                    f"length; remove {known} first"
                )


def is_requested(
    address: IPInterface, requests: Sequence[AddressRequest], default_subnets: Sequence[IPNetwork]
) -> bool:
    """Return whether a request asks for this IP, or for any IP in its subnet."""
    for request in requests:
        match request:
            case SpecificAddress(interface):
                if interface.ip == address.ip:
                    return True
            case AnyInSubnet(subnet):
                if address.network in ([subnet] if subnet is not None else default_subnets):
                    return True
    return False
