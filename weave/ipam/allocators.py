"""Combines the allocators of a host, one for each address family.

Each allocator has its own ring, tables and gossip keys. A request with an address or a subnet goes to the allocator of
that family; any other request goes to the first allocator. Mesh events go to both allocators, and each ignores the data
of the other family.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence

import trio

from store import Store
from weave.errors import LocalError
from weave.ipam.bootstrap.modes import InitMode
from weave.ipam.core import IpamCore
from weave.ipam.service import IpamService, Reservation
from weave.ipam.views import IpamView
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.model.names import PeerName


class Allocators:
    """One or two allocators of different address families."""

    def __init__(self, services: Mapping[int, IpamService], before_request: Callable[[], None] = lambda: None) -> None:
        """Combine one allocator per address family. The first allocator is the default."""
        assert services, "at least one range is needed"
        self._ipam_by_ip_version = dict(services)
        self._primary_ipam = next(iter(self._ipam_by_ip_version.values()))
        self._pre_request_hook = before_request

    @classmethod
    def for_ranges(
        cls,
        default_subnets: Mapping[IPNetwork, IPNetwork],
        *,
        me: PeerName,
        init: InitMode,
        store: Store,
        publish: Callable[[bytes, bytes | None], None],
        send: Callable[[PeerName, bytes], None],
        is_copied: bool,
        before_request: Callable[[], None],
    ) -> Allocators:
        """Build an allocator for each pair of IP range and default subnet."""
        return cls(
            {
                range_.version: IpamService(
                    me=me,
                    range_=range_,
                    default_subnet=subnet,
                    init=init,
                    store=store,
                    publish=publish,
                    send=send,
                    is_copied=is_copied,
                )
                for range_, subnet in default_subnets.items()
            },
            before_request,
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run all allocators until cancelled; signal readiness once every allocator has loaded its stored state."""
        async with trio.open_nursery() as nursery:
            for service in self._ipam_by_ip_version.values():
                await nursery.start(service.run)
            task_status.started()

    # --- requests ------------------------------------------------------------------------------------------------

    async def allocate(self, ident: str, subnet: IPNetwork | None = None) -> IPInterface:
        """Allocate an address for `ident` in `subnet`. The call may block forever.

        Without `subnet`, the address comes from the default subnet of the first allocator.
        """
        return await self.reserve(ident, subnet).settled()

    def reserve(self, ident: str, subnet: IPNetwork | None = None) -> Reservation:
        """Start allocating an IP; the caller may configure the IP locally before the allocation is written to disk."""
        self._pre_request_hook()
        return (self._primary_ipam if subnet is None else self._ipam_for_ip_version(subnet.version)).reserve(
            ident, subnet
        )

    async def claim(self, ident: str, interface: IPInterface) -> None:
        """Allocate one specific address to `ident`; raise `AddressTaken` if it is in use; may block forever."""
        await self.reserve_specific_ip(ident, interface).settled()

    def reserve_specific_ip(self, ident: str, interface: IPInterface) -> Reservation:
        """Start allocating a specific IP; the caller may configure the IP before the allocation is written to disk."""
        self._pre_request_hook()
        return self._ipam_for_ip_version(interface.version).reserve_specific_address(ident, interface)

    async def release(self, ident: str, address: IPAddress | None = None) -> None:
        """Release one or all addresses of `ident`; raise `AddressNotHeld` if the address is not allocated to it."""
        if address is not None:
            await self._ipam_by_ip_version.get(address.version, self._primary_ipam).release(ident, address)
            return
        for service in self._ipam_by_ip_version.values():
            await service.release(ident)

    def start_release(self, ident: str, address: IPAddress) -> None:
        """Release an address without waiting for the disk. The release is durable before any later allocation."""
        self._ipam_for_ip_version(address.version).start_release(ident, address)

    async def prime(self) -> None:
        """Wait until the peers have agreed how to divide every IPAM range; may block forever."""
        for service in self._ipam_by_ip_version.values():
            await service.prime()

    async def take_over_ranges(self, peer: PeerName) -> int:
        """Take over the IPv4 and IPv6 address ranges of a dead peer; return the number of addresses."""
        owning = [
            service
            for service in self._ipam_by_ip_version.values()
            if any(owner.peer == peer for owner in service.view().owners)
        ]
        return sum([await service.take_over_ranges(peer) for service in owning or [self._primary_ipam]])

    async def hand_over(self) -> int:
        """Hand this peer's address ranges over to other peers before leaving; return the number of addresses."""
        return sum([await service.hand_over() for service in self._ipam_by_ip_version.values()])

    def lookup(self, ident: str, subnet: IPNetwork | None = None) -> list[IPInterface]:
        """Return the addresses of `ident`, in one subnet or all."""
        services = (
            self._ipam_by_ip_version.values()
            if subnet is None
            else [self._ipam_by_ip_version.get(subnet.version, self._primary_ipam)]
        )
        return [address for service in services for address in service.lookup(ident, subnet)]

    def owned(self) -> dict[str, list[IPInterface]]:
        """Return all addresses allocated on this host, keyed by ident (usually a container id)."""
        by_owner: dict[str, list[IPInterface]] = {}
        for service in self._ipam_by_ip_version.values():
            for owner_id, addresses in service.owned().items():
                by_owner.setdefault(owner_id, []).extend(addresses)
        return by_owner

    def cores(self) -> list[IpamCore]:
        """Return the state machines that have started, for read-only use."""
        return [service.core for service in self._ipam_by_ip_version.values() if service.core is not None]

    def owned_blocks(self) -> list[IPNetwork]:
        """Return the CIDR blocks that this peer owns, in all address families."""
        return [block for core in self.cores() for block in core.owned_blocks()]

    def find_blocking_hosts(self, prefix: IPNetwork) -> list[str]:
        """Return the unreachable hosts for which a request for an address in `prefix` waits."""
        core = self._ipam_for_ip_version(prefix.version).core
        return [] if core is None else core.find_blocking_hosts(prefix)

    def views(self) -> list[IpamView]:
        """Return a snapshot of each allocator for status reports."""
        return [service.view() for service in self._ipam_by_ip_version.values()]

    def refused(self) -> Counter[str]:
        """Return how many IPAM messages and gossip entries from other peers were rejected, by reason."""
        counts: Counter[str] = Counter()
        for service in self._ipam_by_ip_version.values():
            if service.core is not None:
                counts += service.core.refused
        return counts

    # --- events of the mesh --------------------------------------------------------------------------------------

    def gossip_entries_changed(self, changes: Sequence[tuple[PeerName, bytes, bytes | None]]) -> None:
        """Process changed entries of the gossip channel `ipam`."""
        for service in self._ipam_by_ip_version.values():
            service.gossip_entries_changed(changes)

    def handle_unicast(self, source: PeerName, payload: bytes) -> None:
        """Process a unicast message of kind `ipam`."""
        for service in self._ipam_by_ip_version.values():
            service.handle_message(source, payload)

    def peers_changed(self, reachable: frozenset[PeerName], nicknames: Mapping[PeerName, str]) -> None:
        """Update the set of reachable peers and the nicknames of all known peers."""
        for service in self._ipam_by_ip_version.values():
            service.peers_changed(reachable, nicknames)

    def configured_peers_changed(self, targets: frozenset[PeerName]) -> None:
        """Update the set of peers that the operator configured this peer to connect to."""
        for service in self._ipam_by_ip_version.values():
            service.targets_changed(targets)

    def nodes_changed(self, peers: frozenset[PeerName], ready: frozenset[PeerName]) -> None:
        """Update the set of peers that are Kubernetes nodes, and the subset whose nodes are Ready."""
        for service in self._ipam_by_ip_version.values():
            service.nodes_changed(peers, ready)

    def set_exclusions(
        self, networks: Collection[IPNetwork], fixed: Collection[IPAddress], last_resort: Collection[IPAddress] = ()
    ) -> None:
        """Exclude the subnets of isolated networks and the static IPs from automatic allocation."""
        for service in self._ipam_by_ip_version.values():
            service.set_exclusions(networks, fixed, last_resort)

    def assume_standalone(self) -> None:
        """Record that no peers are configured, so that allocation need not wait to sync the IPAM ring at startup."""
        for service in self._ipam_by_ip_version.values():
            service.assume_standalone()

    def set_remotely_used_addresses(self, announced: Sequence[tuple[IPAddress, frozenset[PeerName]]]) -> None:
        """Record the addresses that remote peers announce as in use, and exclude them from allocation."""
        for family, service in self._ipam_by_ip_version.items():
            local = [(int(address), peers) for address, peers in announced if address.version == family]
            if local:
                service.record_remotely_used_ips(local)

    def resync(self) -> None:
        """Suspend allocation until the ring is synced with another peer; call this after a system suspend."""
        for service in self._ipam_by_ip_version.values():
            service.resync()

    def mark_state_outdated(self, in_use: Sequence[IPAddress]) -> None:
        """Mark the state file as stale. `in_use` lists the IPs that other peers report as in use on this host."""
        for family, service in self._ipam_by_ip_version.items():
            service.mark_state_file_stale([int(address) for address in in_use if address.version == family])

    def switch_rings(self, ring_id_by_family: Mapping[int, bytes]) -> None:
        """Give up this host's solo rings, and join these rings."""
        for family, service in self._ipam_by_ip_version.items():
            if family in ring_id_by_family:
                service.switch_ring(ring_id_by_family[family])

    def set_clone_running(self, has_clone: bool) -> None:
        """Set whether a clone (another machine with this peer's key) is running; a clone suspends allocation."""
        for service in self._ipam_by_ip_version.values():
            service.set_clone_running(has_clone)

    def _ipam_for_ip_version(self, family: int) -> IpamService:
        service = self._ipam_by_ip_version.get(family)
        if service is None:
            raise LocalError(
                f"this router manages no IPv{family} addresses; add such a range to --ipalloc-range",
                router_option="--ipalloc-range",
            )
        return service
