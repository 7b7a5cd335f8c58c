"""Validates requests for addresses, serves them from local space, and queues those that must wait.

Serving a request marks the address as allocated in memory, and queues the matching database write. The answer is sent
when the rows are durable. Requests are idempotent.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from functools import partial

from weave.defaults import SERVICE_OWNER_PREFIX
from weave.errors import LocalError
from weave.ipam.blocks import AllocationRange
from weave.ipam.effects import Outcome
from weave.ipam.encoding.rows import IpamRowCodec
from weave.ipam.errors import AddressNotHeld, AddressTaken, Released
from weave.ipam.limits import (
    DYNAMIC_POOL_SIXTEENTHS,
    FREED_HOLD_S,
    MAX_IDENT_CHARS,
    MAX_PENDING,
    MIN_SUBNET_ADDRESSES,
    SERVICE_IP_OFFSET,
)
from weave.ipam.outbox import PendingEffects
from weave.ipam.space import AddressPool, Allocation, Skip
from weave.model.addresses import IPAddress, IPInterface, IPNetwork


@dataclass(frozen=True, slots=True)
class AddressRequest:
    """A request for an address from `low` up to (excluding) `high`, with the prefix length of its subnet."""

    owner_id: str
    """The name under which the address is allocated: a container id, or a fixed name for the host itself."""
    low: int
    high: int
    prefix_length: int
    subnet: IPNetwork
    claimed_address: IPInterface | None = None
    """The only acceptable address; None if any address will do."""
    wider_bounds: tuple[tuple[int, int], ...] = ()
    """The intervals to try next, in order, if no reachable peer has a free address in `bounds`."""

    @property
    def bounds(self) -> tuple[int, int]:
        """Return the interval of addresses that can satisfy this request, as `(low, high)`."""
        return self.low, self.high

    def __str__(self) -> str:
        return f"{self.owner_id} {self.subnet if self.claimed_address is None else self.claimed_address}"


class AddressRequestQueue:
    """Validates, serves and queues requests for addresses."""

    def __init__(
        self, address_range: AllocationRange, default_subnet: IPNetwork, space: AddressPool, outbox: PendingEffects
    ) -> None:
        self.default_subnet = default_subnet
        self.pending_by_id: dict[int, AddressRequest] = {}
        """The waiting requests, the oldest first."""
        self.requests_awaiting_ring: list[int] = []
        """Requests that need no address, but wait until there is a ring."""
        self._address_range = address_range
        self._address_pool = space
        self._outbox = outbox
        self._row_codec = IpamRowCodec(address_range)
        self._isolated_subnets: tuple[IPNetwork, ...] = ()
        self._static_ips: frozenset[int] = frozenset()
        self._last_resort_ips: frozenset[int] = frozenset()

    def set_exclusions(
        self, networks: Collection[IPNetwork], fixed: Collection[IPAddress], last_resort: Collection[IPAddress] = ()
    ) -> None:
        """Set the isolated subnets and the static IPs, which automatic allocation must skip.

        An address in an isolated subnet is allocated automatically only if the request is for that subnet. Allocation
        there runs downwards, and uses both ends of the subnet last. An IP of `last_resort` is allocated only if no
        other address is left.
        """
        family = self._address_range.family
        self._isolated_subnets = tuple(sorted(subnet for subnet in networks if subnet.version == family))
        self._static_ips = frozenset(int(address) for address in fixed if address.version == family)
        self._last_resort_ips = frozenset(int(address) for address in last_resort if address.version == family)

    # --- checking ----------------------------------------------------------------------------------------------------

    def build_allocate_request(self, owner_id: str, subnet: IPNetwork | None) -> AddressRequest:
        """Build a request for any free address in a subnet; raise `LocalError` if it is invalid."""
        chosen = self.default_subnet if subnet is None else subnet
        if not self._is_within_ipam_range(chosen):
            raise LocalError(
                f"subnet {chosen} does not lie in the range {self._address_range.network} (--ipalloc-range)",
                router_option="--ipalloc-range",
            )
        if chosen.num_addresses < MIN_SUBNET_ADDRESSES:
            raise LocalError(f"subnet {chosen} is too small; it should have at least {MIN_SUBNET_ADDRESSES} addresses")
        (low, high), *wider = self._list_dynamic_pools(chosen)
        return AddressRequest(
            _validate_owner_id(owner_id), low, high, chosen.prefixlen, chosen, wider_bounds=tuple(wider)
        )

    def _list_dynamic_pools(self, subnet: IPNetwork) -> list[tuple[int, int]]:
        """Return the nested intervals from which a subnet's dynamic IPs come. The last has all usable addresses."""
        low, high = self._address_range.usable_address_interval(subnet)
        first, size = int(subnet.network_address), subnet.num_addresses
        if subnet not in self._isolated_subnets or size == MIN_SUBNET_ADDRESSES:
            return [(low, high)]
        pools = [
            (max(low, first + size * start // 16), first + size * end // 16) for start, end in DYNAMIC_POOL_SIXTEENTHS
        ]
        return [*dict.fromkeys([*pools, (low, high)])]

    def build_claim_request(self, owner_id: str, interface: IPInterface) -> AddressRequest:
        """Build a request for one specific address; raise `LocalError` if it is invalid."""
        if interface.version != self._address_range.family:
            raise LocalError(f"{interface} is not in the IP family of the range {self._address_range.network}")
        address = int(interface.ip)
        network = interface.network
        return AddressRequest(_validate_owner_id(owner_id), address, address + 1, network.prefixlen, network, interface)

    # --- reading -------------------------------------------------------------------------------------------------

    def lookup(self, owner_id: str, subnet: IPNetwork | None) -> list[IPInterface]:
        """Return the addresses of `owner_id`, in one subnet or all."""
        allocated = self._address_pool.addresses_of(owner_id)
        interfaces = [self._address_range.to_interface(address, allocated[address]) for address in sorted(allocated)]
        return [interface for interface in interfaces if subnet is None or interface.network == subnet]

    def requested_address_intervals(self) -> Iterator[tuple[int, int]]:
        """Yield each distinct interval `(low, high)` from which a pending request needs an address."""
        return iter(dict.fromkeys(spec.bounds for spec in self.pending_by_id.values()))

    # --- serving -------------------------------------------------------------------------------------------------

    def existing_allocation(self, address_request: AddressRequest) -> Outcome:
        """Answer a request from the existing allocations; return None if it needs a new allocation.

        The answer is the IP that the requester already has, or `AddressTaken` if another owner has the claimed IP.
        """
        if address_request.claimed_address is None:
            allocated = self.lookup(address_request.owner_id, address_request.subnet)
            return allocated[0] if allocated else None
        allocation = self._address_pool.allocation(address_request.low)
        if allocation is None:
            return None
        if allocation.owner_id == address_request.owner_id:
            return address_request.claimed_address
        return AddressTaken(f"{address_request.claimed_address.ip} is in use by {allocation.owner_id}, on this host")

    def try_allocate(self, address_request: AddressRequest) -> Outcome:
        """Allocate the requested address from this peer's ranges, and return it; None if the request must wait."""
        if address_request.claimed_address is not None:
            is_local = address_request.low in self._address_pool.owned_space and not self._address_pool.is_quarantined(
                address_request.low
            )
            return self.allocate_address(address_request, address_request.low) if is_local else None
        address = self._choose_address(address_request)
        return None if address is None else self.allocate_address(address_request, address)

    def _choose_address(self, address_request: AddressRequest) -> int | None:
        """Return a free address for a request that claims no specific address."""
        low, high = address_request.bounds
        from_top = self._is_for_isolated_network(address_request)
        search = partial(
            self._address_pool.next_free_address, skip=self._exclusion_filter(address_request), from_top=from_top
        )
        if not address_request.owner_id.startswith(SERVICE_OWNER_PREFIX):
            return search(low, high)
        offset = min(SERVICE_IP_OFFSET, (high - low) // 4)
        return (search(low, high - offset) if from_top else search(low + offset, high)) or search(low, high)

    def _is_for_isolated_network(self, address_request: AddressRequest) -> bool:
        """Return whether a request is for the subnet of an isolated network."""
        return any(address_request.subnet.subnet_of(network) for network in self._isolated_subnets)  # type: ignore[arg-type]

    def _exclusion_filter(self, address_request: AddressRequest, *, is_last_resort: bool = False) -> Skip:
        """Return the function that determines which addresses this request must skip, such as reserved static IPs."""
        networks = () if self._is_for_isolated_network(address_request) else self._isolated_subnets

        def excluded(address: int) -> tuple[int, int] | None:
            for network in networks:
                first = int(network.network_address)
                last = int(network.broadcast_address)
                if first <= address <= last:
                    return first, last + 1
            is_excluded = address in self._static_ips or (address in self._last_resort_ips and not is_last_resort)
            return (address, address + 1) if is_excluded else None

        return excluded

    def allocate_address(self, address_request: AddressRequest, address: int) -> IPInterface:
        """Allocate an address to the request's owner (`ident`)."""
        allocation = Allocation(address_request.owner_id, address_request.prefix_length)
        self._address_pool.allocate(address, allocation)
        self._outbox.persist([self._row_codec.put_allocation(address, allocation)])
        return self._address_range.to_interface(address, address_request.prefix_length)

    def is_outside_ipam_range(self, address_request: AddressRequest) -> bool:
        """Return whether the requested static IP lies outside the IPAM range, so that no peer owns it."""
        return address_request.claimed_address is not None and not self._address_range.contains(address_request.low)

    def enqueue(self, request: int, address_request: AddressRequest) -> None:
        """Queue a request until it can be served."""
        if len(self.pending_by_id) >= MAX_PENDING:
            raise LocalError(f"{len(self.pending_by_id)} address requests are already pending; try again later")
        self.pending_by_id[request] = address_request

    def serve_pending_requests(self) -> None:
        """Answer all waiting requests that can be served now."""
        for request, spec in list(self.pending_by_id.items()):
            outcome = self.existing_allocation(spec) or self.try_allocate(spec)
            if outcome is not None:
                self.complete(request, outcome)

    def widen_requests(self, exhausted: Collection[tuple[int, int]]) -> bool:
        """Move the requests for an exhausted interval to their next interval; return whether any request has moved."""
        has_widened = False
        for request, spec in list(self.pending_by_id.items()):
            if spec.bounds in exhausted and spec.wider_bounds:
                (low, high), *wider = spec.wider_bounds
                self.pending_by_id[request] = replace(spec, low=low, high=high, wider_bounds=tuple(wider))
                has_widened = True
        return has_widened

    def allocate_fallback_addresses(self, bounds: tuple[int, int]) -> None:
        """Serve pending requests with fallback addresses (`next_fallback_address`), because no peer has free addresses.

        Only requests for the interval `bounds` are served, and only if they neither claim a specific IP nor can be
        widened.
        """
        for request, spec in list(self.pending_by_id.items()):
            if spec.bounds == bounds and spec.claimed_address is None and not spec.wider_bounds:
                search = partial(
                    self._address_pool.next_fallback_address,
                    *bounds,
                    from_top=self._is_for_isolated_network(spec),
                    preferred=self._list_dynamic_pools(spec.subnet)[:-1],
                )
                address = search(self._exclusion_filter(spec))
                address = address or search(self._exclusion_filter(spec, is_last_resort=True))
                if address is None:
                    return
                self.complete(request, self.existing_allocation(spec) or self.allocate_address(spec, address))

    def cancel(self, request: int) -> None:
        """Drop a pending request without answering it."""
        self.pending_by_id.pop(request, None)
        if request in self.requests_awaiting_ring:
            self.requests_awaiting_ring.remove(request)

    def complete(self, request: int, outcome: Outcome) -> None:
        """Answer a request, and remove the request from the pending queue."""
        self.pending_by_id.pop(request, None)
        self._outbox.queue_request_result(request, outcome)

    # --- releasing -----------------------------------------------------------------------------------------------

    def release(self, request: int, owner_id: str, address: IPAddress | None, now: float) -> None:
        """Release one address of `owner_id`. Without `address`, release all addresses and fail its pending requests."""
        allocated = sorted(self._address_pool.addresses_of(owner_id))
        if address is not None:
            spec = int(address) if address.version == self._address_range.family else -1
            if spec not in allocated:
                raise AddressNotHeld(f"{address} is not allocated to {owner_id}")
            allocated = [spec]
        else:
            self._fail_requests_of_owner(owner_id)
        for allocated_address in allocated:
            self._address_pool.release(allocated_address, now + FREED_HOLD_S)
        self._outbox.persist([self._row_codec.delete_address(allocated_address) for allocated_address in allocated])
        self._outbox.queue_request_result(request, None)

    def fail_pending_requests(self, reason: str) -> None:
        """Fail all pending requests with this reason."""
        for request in list(self.pending_by_id):
            self.complete(request, LocalError(reason))

    def _fail_requests_of_owner(self, owner_id: str) -> None:
        for request, spec in list(self.pending_by_id.items()):
            if spec.owner_id == owner_id:
                self.complete(request, Released(f"{owner_id} was released before it got an address"))

    def _is_within_ipam_range(self, subnet: IPNetwork) -> bool:
        if subnet.version != self._address_range.family:
            return False
        first = int(subnet.network_address)
        return self._address_range.start <= first and first + subnet.num_addresses <= self._address_range.end


def _validate_owner_id(owner_id: str) -> str:
    """Return the container ID `owner_id`; raise `LocalError` if it is empty, too long or not printable."""
    if not 0 < len(owner_id) <= MAX_IDENT_CHARS or not owner_id.isprintable():
        raise LocalError(f"the container id for an address must have 1 to {MAX_IDENT_CHARS} printable characters")
    return owner_id
