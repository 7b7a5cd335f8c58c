"""The state of an allocator, and its status as `weave status ipam` shows it.

States that also exist in Weave Net keep Weave Net's status text, because scripts may match the text.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from itertools import islice

from weave.ipam.blocks import AllocationRange, blocks_between
from weave.ipam.bootstrap.bootstrap import RingBootstrap
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.bootstrap.modes import RejoinMode
from weave.ipam.bootstrap.startup_sync import StartupRingSync
from weave.ipam.limits import MAX_CONFLICTS_SHOWN
from weave.ipam.ownership import RingOwnership
from weave.ipam.requests.address_requests import AddressRequestQueue
from weave.ipam.space import AddressPool
from weave.ipam.views import IpamView, OwnerView, PaxosView, RangeView
from weave.model.addresses import IPInterface, IPNetwork, ip_network
from weave.model.names import PeerName

ALL_LOST = "all IP ranges owned by unreachable peers - use 'rmpeer' if they are dead"
WAITING = "waiting for IP(s) to become available"
SYNCING = "asking the other peers whether this one still owns its addresses; continues within a minute in any case"
ISOLATED = (
    "waiting for a connection to a Ready node, which may have taken over this node's addresses; see "
    "`weave status connections`"
)
RESET_NEWER = (
    "if a host has lost its state file, run `weave reset` on that host and on the hosts that joined it since, and "
    "join them again; otherwise reset the side whose ring was created last"
)
"""The advice if the ring with fewer connected hosts seems to be the older one."""
CLONED = (
    "another machine runs with the key of this peer and owns the same addresses, so allocation is suspended on "
    "both; stop the clone and delete its state directory, and allocation resumes on the original"
)


class IpamStatus:
    """The state of an allocator, with read-only accessors."""

    def __init__(
        self,
        me: PeerName,
        address_range: AllocationRange,
        space: AddressPool,
        address_requests: AddressRequestQueue,
        bootstrap: RingBootstrap,
        startup_sync: StartupRingSync,
    ) -> None:
        self.me = me
        self.address_range = address_range
        self.space = space
        self.address_requests = address_requests
        self.bootstrap = bootstrap
        self.startup_sync = startup_sync
        self.ownership: RingOwnership | None = None
        """The ring; None until this peer has one."""
        self.reachable: frozenset[PeerName] = frozenset()
        """The reachable peers, without this one."""
        self.ready_peers: frozenset[PeerName] = frozenset()
        """The peers whose Kubernetes nodes are Ready, which may include this one; empty outside Kubernetes."""
        self.nicknames: Mapping[PeerName, str] = {}
        self.refused: Counter[str] = Counter()
        """Counters of invalid data from other peers, by reason."""
        self.is_superseded = False
        """Whether a reachable peer runs a competing ring that takes precedence over the local ring."""
        self.has_clone = False
        """Whether a clone (another machine with this peer's key) is running."""
        self.is_claiming = False
        """Whether this host has left its solo ring, and does not own all of its containers' addresses yet."""
        self.contested: dict[int, str] = {}
        """Addresses that are in use both here and on another host, each with a description of the remote container."""

    @property
    def needs_sync_reply(self) -> bool:
        """Return whether allocation must wait for the ring of another peer, without a timeout.

        Kubernetes nodes take over the space of a deleted node, and a restore of etcd can erase the record of that. So
        the stored ring proves nothing while another node is Ready.
        """
        return not self.startup_sync.has_reply and any(peer != self.me for peer in self.ready_peers)

    def lookup(self, ident: str, subnet: IPNetwork | None = None) -> list[IPInterface]:
        """Return the addresses of `ident`, in one subnet or all."""
        return self.address_requests.lookup(ident, subnet)

    def owned(self) -> dict[str, list[IPInterface]]:
        """Return all addresses allocated on this host, keyed by ident (usually a container id)."""
        return {owner_id: self.address_requests.lookup(owner_id, None) for owner_id in self.space.owner_ids()}

    def owned_blocks(self) -> list[IPNetwork]:
        """Return the address space that this peer owns, as CIDR blocks."""
        segments = () if self.ownership is None else self.ownership.owned_segments
        return [
            ip_network((self.address_range.to_address(block.start), self.address_range.prefix_length(block)))
            for segment in segments
            for block in blocks_between(segment.start, segment.end)
        ]

    def unowned_addresses(self) -> set[int]:
        """Return the addresses that are allocated on this host, but lie in the address space of another peer."""
        return set(self.address_range.addresses_in_range(self.space.allocated_outside_owned_space))

    def format_peer(self, peer: PeerName) -> str:
        """Format a peer for messages: `nickname (name)`, or only the name if the nickname is unknown."""
        nickname = self.nicknames.get(peer)
        return f"{nickname} ({peer})" if nickname else peer

    def status(self) -> str:
        """Return the allocator's status as one sentence."""
        return self._status_code_and_message()[1]

    def _status_code_and_message(self) -> tuple[str, str]:
        """Return the allocator's status as a stable code and as one sentence."""
        if conflict := self._describe_blocking_conflict():
            return "cloned" if self.has_clone else "conflict", f"conflict: {conflict}"
        if self.ownership is None:
            return self._status_without_ring()
        owners = {segment.range.owner for segment in self.ownership.ring.segments()}
        if not owners & {self.me, *self.reachable}:
            return "owners-unreachable", ALL_LOST
        if not self.address_requests.pending_by_id:
            return "ready", "ready"
        if self.startup_sync.is_done:
            return "waiting", WAITING
        return "syncing", ISOLATED if self.needs_sync_reply else SYNCING

    def view(self) -> IpamView:
        """Return a snapshot of the allocator's state for status reports."""
        pending = self.address_requests.pending_by_id.values()
        code, status = self._status_code_and_message()
        return IpamView(
            status=status,
            code=code,
            network=self.address_range.network,
            active=self.space.allocated_count,
            default_subnet=self.address_requests.default_subnet,
            paxos=self._paxos_view(),
            ranges=() if self.ownership is None else tuple(self._range_views(self.ownership)),
            owners=() if self.ownership is None else tuple(self._owner_views(self.ownership)),
            pending_allocates=tuple(sorted(str(spec) for spec in pending if spec.claimed_address is None)),
            pending_subnets=tuple(spec.subnet for spec in pending if spec.claimed_address is None),
            pending_claims=tuple(
                sorted(
                    (spec.owner_id, str(spec.claimed_address)) for spec in pending if spec.claimed_address is not None
                )
            ),
            conflicts=tuple(islice(self._describe_conflicts(), MAX_CONFLICTS_SHOWN)),
            awaited=tuple(
                sorted(self.nicknames.get(peer) or peer for peer in self._peers_yet_to_reply() & self.reachable)
            ),
        )

    def _peers_yet_to_reply(self) -> set[PeerName]:
        """Return the peers that have not answered a request for free addresses."""
        raise NotImplementedError

    def _status_without_ring(self) -> tuple[str, str]:
        mode = self.bootstrap.mode
        if mode == RejoinMode():
            return "awaiting-network", (
                "waiting for peers: this host rejoins a network (--rejoin); start the other hosts, or run "
                "`weave connect HOST`; to create a new network instead, restart its router without --rejoin"
            )
        if isinstance(mode, RejoinMode):
            return "awaiting-network", (
                f"waiting for peers: the state file is new, but {mode.leftover_state_description} shows that this host "
                "was in a network before; start the other hosts, or run `weave connect HOST`; if this host is really "
                "alone, restart its router with --ipalloc-init consensus=1"
            )
        if not (self.address_requests.pending_by_id or self.address_requests.requests_awaiting_ring):
            return "idle", "idle"
        paxos = self._paxos_view()
        if paxos is None:
            return "awaiting-consensus", "priming"
        return "awaiting-consensus", f"awaiting consensus (quorum: {paxos.quorum}, known: {paxos.known})"

    def _paxos_view(self) -> PaxosView | None:
        paxos = self.bootstrap.paxos
        if self.ownership is not None or not paxos.is_voter:
            return None
        return PaxosView(True, len(paxos.voters()), paxos.quorum, paxos.expected_voter_count)

    def _range_views(self, ownership: RingOwnership) -> Iterator[RangeView]:
        for segment in ownership.ring.segments():
            owner = segment.range.owner
            yield RangeView(
                self.address_range.to_address(segment.start),
                segment.size,
                owner,
                self.nicknames.get(owner, ""),
                owner == self.me or owner in self.reachable,
                segment.range.version,
            )

    def _owner_views(self, ownership: RingOwnership) -> Iterator[OwnerView]:
        sizes: dict[PeerName, int] = {}
        for segment in ownership.ring.segments():
            sizes[segment.range.owner] = sizes.get(segment.range.owner, 0) + segment.size
        for owner in sorted(sizes, key=lambda peer: (peer != self.me, peer)):
            is_me = owner == self.me
            yield OwnerView(
                owner,
                self.nicknames.get(owner, ""),
                sizes[owner],
                100.0 * sizes[owner] / self.address_range.block.size,
                self.space.allocated_count if is_me else None,
                is_me or owner in self.reachable,
            )

    def _describe_blocking_conflict(self) -> str:
        """Describe the conflict that blocks new allocations; return an empty string if there is no conflict."""
        if self.has_clone:
            return CLONED
        if self.ownership is not None:
            return self._describe_superseding_ring(self.ownership) if self.is_superseded else ""
        mismatch = self.bootstrap.peer_with_mismatched_range()
        if mismatch is None:
            return ""
        peer, network = mismatch
        return (
            f"{self.format_peer(peer)} uses the IP range {network}, but this peer is configured for "
            f"{self.address_range.network}; start all peers with the same --ipalloc-range"
        )

    def _describe_superseding_ring(self, ownership: RingOwnership) -> str:
        competitor = self.bootstrap.competing_ring(ownership.initial_allocation)
        assert competitor is not None, "another ring supersedes the local ring"
        peer, other = competitor
        if other.network != ownership.initial_allocation.network and not self._ring_predates(
            ownership.initial_allocation, other
        ):
            return (
                f"{self.format_peer(peer)} runs a ring of the range {other.network}, but this peer uses "
                f"{ownership.initial_allocation.network}; allocation is suspended here: run `weave reset` on this side "
                "and `weave join` the other"
            )
        remote, local = (
            len(self.bootstrap.reachable_peers_in_ring(ring.ring_id)) for ring in (other, ownership.initial_allocation)
        )
        advice = "run `weave reset` on this side and join again, or reset the other side to keep the local ring"
        if self._ring_predates(ownership.initial_allocation, other):
            advice = RESET_NEWER
        return (
            f"{self.format_peer(peer)} runs another ring (connected hosts: {remote} in that ring, {local + 1} in the "
            f"local ring); allocation is suspended here: {advice}"
        )

    def _ring_predates(self, ring: InitialAllocation, other: InitialAllocation) -> bool:
        assert self.ownership is not None, "only a member of a ring compares rings"
        return self.bootstrap.is_ring_presumed_older(ring, other, self.ownership.initial_allocation)

    def _describe_conflicts(self) -> Iterator[str]:
        ownership = self.ownership
        conflict = self._describe_blocking_conflict()
        if conflict:
            yield conflict
        if ownership is None:
            return
        competitor = self.bootstrap.competing_ring(ownership.initial_allocation)
        if competitor is not None and not conflict:
            peer, other = competitor
            is_older = self._ring_predates(other, ownership.initial_allocation)
            advice = RESET_NEWER if is_older else "run `weave reset` on that host and join it again"
            yield f"{self.format_peer(peer)} runs another ring; {advice}"
        for block, loser in sorted(ownership.losing_ranges_by_block.items()):
            held = ownership.ring.get(block)
            if held is not None:
                yield (
                    f"{self.address_range.to_cidr(block)} was given to {self.format_peer(held.owner)} and to "
                    f"{self.format_peer(loser.owner)} concurrently; {self.format_peer(held.owner)} owns it now"
                )
        for address in self.address_range.addresses_in_range(self.space.allocated_outside_owned_space):
            yield self._describe_ip_in_remote_range(address, ownership.ring.range_at(address).owner)

    def _describe_ip_in_remote_range(self, address: int, owner: PeerName) -> str:
        """Describe an address that is allocated here but owned by another peer, and how the conflict is resolved."""
        allocation = self.space.allocation(address)
        assert allocation is not None, "only allocated addresses are listed as unowned"
        what = f"{self.address_range.to_address(address)} of {allocation.owner_id}"
        if address in self.contested:
            return (
                f"{what} is also in use by {self.contested[address]}; detach one of the two and attach it again to "
                "get another address"
            )
        when = "" if owner in self.reachable else f" once that peer is reachable, or after `weave rmpeer {owner}`"
        return f"{what} lies in a range that belongs to {self.format_peer(owner)} now; this host reclaims it{when}"
