"""The IPAM state machine: deterministically allocates the addresses of one range, in coordination with other peers.

Its methods take events: requests, gossip, messages, or the time. They return effects, which the I/O layer (`service`)
must execute strictly in order. `deadline` returns when to call `tick` next. A peer first needs a ring, which maps each
part of the range to its owner (`bootstrap`). The peer then takes part in the ring as a `RingMember`.

Invariant: a peer allocates only addresses that it owns according to its local copy of the ring, and no two peers
consider themselves the owner of an address at the same time. `ring` explains why, and lists the exceptions.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

from store.changes import Change
from weave.errors import LocalError, RemoteError
from weave.ipam.blocks import AddressBlock, AllocationRange
from weave.ipam.bootstrap.bootstrap import RingBootstrap
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.bootstrap.modes import InitMode, SeedMode
from weave.ipam.bootstrap.startup_sync import StartupRingSync
from weave.ipam.effects import Effect
from weave.ipam.encoding.entries import (
    AnyEntry,
    FreeSpaceEntry,
    GossipKeyCodec,
    InitialAllocationEntry,
    RangeEntry,
    RingTiebreakEntry,
)
from weave.ipam.encoding.rows import IpamRowCodec
from weave.ipam.limits import (
    CLONE_DETECTION_S,
    CLONE_SUSPECT_HOLD_S,
    JOIN_SETTLE_S,
    STALE_SYNC_TIMEOUT_S,
    START_SETTLE_S,
    SUSPENDED_S,
    SYNC_GRACE_S,
)
from weave.ipam.member import RingMember
from weave.ipam.outbox import PendingEffects
from weave.ipam.requests.address_requests import AddressRequest, AddressRequestQueue
from weave.ipam.requests.takeovers import peer_alive_error
from weave.ipam.space import AddressPool
from weave.ipam.status import CLONED, IpamStatus
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random

MALFORMED_ENTRY = "malformed ipam entry"


class IpamCore(IpamStatus):
    """The IPAM state machine of one peer for one range. It performs no I/O."""

    def __init__(
        self,
        *,
        me: PeerName,
        range_: IPNetwork,
        default_subnet: IPNetwork | None,
        init: InitMode,
        rng: Random,
        stored: Mapping[str, Mapping[bytes, bytes]],
        is_copied: bool = False,
    ) -> None:
        """Create the allocator. `is_copied` marks a state file that was restored or cloned, and so may be stale."""
        address_range = AllocationRange(range_)
        space = AddressPool()
        self._row_codec = IpamRowCodec(address_range)
        state = self._row_codec.read(stored)
        for address, allocation in state.allocations:
            space.allocate(address, allocation)
        for address, peer in state.reservations:
            space.reserve_for_peer(address, peer)
        self._outbox = PendingEffects(address_range)
        super().__init__(
            me,
            address_range,
            space,
            AddressRequestQueue(address_range, default_subnet or range_, space, self._outbox),
            RingBootstrap(me, address_range, init, state.vote, rng, self._outbox),
            StartupRingSync(rng),
        )
        self._rng = rng
        self._init_mode = init
        self._key_codec = GossipKeyCodec(address_range)
        self._ranges_received_before_ring: dict[tuple[PeerName, AddressBlock], RangeEntry] = {}
        """Ranges that peers published before this peer had a ring, or while it was solo."""
        self._was_any_peer_reachable = False
        """Whether any other peer was reachable since the start."""
        self._has_node = False
        """Whether Kubernetes lists this peer as a node."""
        self._was_node_deleted = False
        """Whether this peer has lost its Node. Cleared when the Node is back, and all Ready nodes are reachable."""
        self._ring_member: RingMember | None = None
        self._awaited_ring_id: bytes | None = None
        """The ring that replaces this host's solo ring, until its initial allocation arrives."""
        self._has_had_peer = state.is_shared
        self.is_claiming = state.is_claiming
        if state.initial_allocation is not None:
            self._join_ring(state.initial_allocation).ownership.restore(state.ranges)
        if is_copied:
            space.mark_shared_with_clone()

    # --- start and time ----------------------------------------------------------------------------------------------

    def start(self, now: float) -> list[Effect]:
        """Start the ring sync and gossip this peer's address ranges. Call this once, before any other method."""
        self.startup_sync.start(
            now, STALE_SYNC_TIMEOUT_S if self.space.is_state_file_cloned else SYNC_GRACE_S, START_SETTLE_S
        )
        if self.space.is_state_file_cloned:
            # an address that is released here may still be in use on the original host
            for address, _ in self.space.allocations():
                self.space.exclude_from_auto_allocation(address, address + 1, now + CLONE_SUSPECT_HOLD_S)
        if self._ring_member is not None:
            self._ring_member.resume_after_restart(now)
        return self._collect_effects(now)

    def mark_state_file_stale(self, in_use: Iterable[int], now: float) -> list[Effect]:
        """Mark the state file as stale. `in_use` lists the IPs that other peers report as in use on this host.

        A state file is stale if it was restored from a backup, or copied to another machine (a clone). Allocation
        pauses for `CLONE_DETECTION_S`, which is long enough to detect a running clone.
        """
        self.space.mark_shared_with_clone()
        for address in self.address_range.addresses_in_range(in_use):
            self.space.exclude_from_auto_allocation(address, address + 1, now + CLONE_SUSPECT_HOLD_S)
        return self.resync(now, CLONE_DETECTION_S)

    def resync(self, now: float, settle_s: float = 0.0) -> list[Effect]:
        """Suspend allocation until the ring is synced with another peer, because the local state may be stale.

        Call this after a system suspend, during which another peer may have taken over this peer's address ranges. The
        sync lasts at least `settle_s`, so that gossip can converge.
        """
        if self._ring_member is not None and (
            self._was_any_peer_reachable or self._ring_member.ownership.has_other_owners()
        ):
            self.startup_sync.start(now, STALE_SYNC_TIMEOUT_S, settle_s)
        return self._collect_effects(now)

    @property
    def is_solo(self) -> bool:
        """Return whether this peer has created its ring alone, and has never had a peer."""
        return (
            self.ownership is not None
            and not self._has_had_peer
            and self.ownership.initial_allocation.peers == (self.me,)
            and not isinstance(self._init_mode, SeedMode)
        )

    def switch_ring(self, ring_id: bytes, now: float) -> list[Effect]:
        """Give up the solo ring, join the ring `ring_id`, and claim the allocated addresses from their owners.

        The state file keeps the solo ring until the other ring is known. So after a crash, the host is solo again.
        A host without a ring only waits for the gossip of that ring, instead of creating its own.
        """
        if self._ring_member is None:
            self.startup_sync.start(now)
        elif self.is_solo:
            self._awaited_ring_id = ring_id
            self._ring_member = self.ownership = None
            self.space.set_owned_segments(())
            self._outbox.publish(self._key_codec.initial, None)
            self._outbox.publish(self._key_codec.hint, None)
        return self._collect_effects(now)

    def clone_seen(self, has_clone: bool, now: float) -> list[Effect]:
        """Set whether a clone (another machine with this peer's key) is running; a clone suspends allocation."""
        if has_clone == self.has_clone:
            return self._collect_effects(now)
        self.has_clone = has_clone
        if has_clone:
            self.space.mark_shared_with_clone()
            self.address_requests.fail_pending_requests(CLONED)
            return self._collect_effects(now)
        return self.resync(now)

    def record_remotely_used_ips(
        self, announced: Iterable[tuple[int, frozenset[PeerName]]], now: float
    ) -> list[Effect]:
        """Record the addresses that remote peers announce as in use, and exclude them from allocation."""
        for address, peers in announced:
            if self.address_range.contains(address):
                self.space.set_peers_using_address(address, peers - {self.me})
        self._schedule_request_retry()
        return self._collect_effects(now)

    def assume_standalone(self, now: float) -> list[Effect]:
        """Record that no peers are configured, so that allocation need not wait for a ring sync at startup.

        The sync is not skipped if other peers own part of the range, because they may connect and have a newer ring.
        """
        if self.ownership is None or not self.ownership.has_other_owners():
            self._finish_startup_sync()
        return self._collect_effects(now)

    def set_exclusions(
        self,
        networks: Collection[IPNetwork],
        fixed: Collection[IPAddress],
        now: float,
        last_resort: Collection[IPAddress] = (),
    ) -> list[Effect]:
        """Exclude the subnets of isolated networks and the static IPs from automatic allocation."""
        self.address_requests.set_exclusions(networks, fixed, last_resort)
        return self._collect_effects(now)

    def tick(self, now: float) -> list[Effect]:
        """Run the timers that are due. If the tick is long overdue, assume a system suspend and start a resync."""
        return self.resync(now) if now - self.deadline() > SUSPENDED_S else self._collect_effects(now)

    def deadline(self) -> float:
        """Return the time at which `tick` must next be called."""
        if self._ring_member is None:
            startup_sync = self.startup_sync.deadline(may_request=False)
            may_vote = self._awaited_ring_id is None
            return min(startup_sync, self.bootstrap.deadline(self.startup_sync.is_done)) if may_vote else startup_sync
        return self._ring_member.deadline()

    def is_active(self) -> bool:
        """Return whether this peer may currently allocate addresses and grant space."""
        return self._ring_member is not None and self._ring_member.may_allocate()

    def find_blocking_hosts(self, prefix: IPNetwork) -> list[str]:
        """Return the unreachable hosts that own addresses in `prefix`, if this peer has no free address there.

        The list is empty while allocation is suspended, because a request then waits for another reason.
        """
        if self.ownership is None or not self.is_active():
            return []
        first = int(prefix.network_address)
        is_single = prefix.num_addresses == 1
        low, high = (first, first + 1) if is_single else self.address_range.usable_address_interval(prefix)
        if self.space.free_space.count_between(low, high):
            return []
        owners = {segment.range.owner for segment in self.ownership.ring.segments_between(low, high)}
        return sorted(self.nicknames.get(owner) or owner for owner in owners - {self.me, *self.reachable})

    def _peers_yet_to_reply(self) -> set[PeerName]:
        return set() if self._ring_member is None else self._ring_member.space_requester.peers_yet_to_reply()

    # --- requests ----------------------------------------------------------------------------------------------------

    def allocate(self, request: int, ident: str, subnet: IPNetwork | None, now: float) -> list[Effect]:
        """Allocate an address for `ident` in a subnet (None: the default); a repeated call returns the same address."""
        requests = self.address_requests
        return self._run_request(
            request, lambda: self._serve_or_queue(request, requests.build_allocate_request(ident, subnet)), now
        )

    def claim(self, request: int, ident: str, interface: IPInterface, now: float) -> list[Effect]:
        """Allocate the specific address `interface` to `ident` (usually a container ID)."""
        requests = self.address_requests
        return self._run_request(
            request, lambda: self._serve_or_queue(request, requests.build_claim_request(ident, interface)), now
        )

    def release(self, request: int, ident: str, address: IPAddress | None, now: float) -> list[Effect]:
        """Free one address of `ident`, or all of them."""
        self._schedule_request_retry()
        return self._run_request(request, lambda: self.address_requests.release(request, ident, address, now), now)

    def roll_back(self, changes: Sequence[Change], now: float) -> list[Effect]:
        """Release the IPs that these database changes would have allocated, because the changes cannot be stored."""
        for address, allocation in self._row_codec.allocations_in_changes(changes):
            if self.space.allocation(address) == allocation:
                self.space.release(address, now)
                self._outbox.persist([self._row_codec.delete_address(address)])
        self._schedule_request_retry()
        return self._collect_effects(now)

    def cancel(self, request: int, now: float) -> list[Effect]:
        """Cancel a pending request; do nothing if it is already answered."""
        self.address_requests.cancel(request)
        if self._ring_member is not None:
            self._ring_member.takeovers.cancel(request)
            self._ring_member.handover.cancel(request)
        return self._collect_effects(now)

    def prime(self, request: int, now: float) -> list[Effect]:
        """Queue a request that only waits for the IPAM ring; it is answered once the ring exists."""
        self.address_requests.requests_awaiting_ring.append(request)
        return self._collect_effects(now)

    def takeover(self, request: int, peer: PeerName, now: float) -> list[Effect]:
        """Take over all address space of a dead peer; the result is the number of addresses."""
        return self._run_request(request, lambda: self._take_over_ranges(request, peer), now)

    def hand_over(self, request: int, now: float) -> list[Effect]:
        """Hand this peer's address ranges over to a successor before this peer leaves the network.

        The answer to `request` is the number of addresses that were handed over.
        """
        if self._ring_member is None:
            self._outbox.queue_request_result(request, 0)
        else:
            self._ring_member.leave(request, now)
        return self._collect_effects(now)

    def _run_request(self, request: int, action: Callable[[], None], now: float) -> list[Effect]:
        try:
            action()
        except LocalError as error:
            self._outbox.queue_request_result(request, error)
        return self._collect_effects(now)

    def _serve_or_queue(self, request: int, address_request: AddressRequest) -> None:
        """Answer a request for an address immediately if possible; otherwise queue it."""
        requests = self.address_requests
        member = self._ring_member
        outcome = requests.existing_allocation(address_request)
        if outcome is None and requests.is_outside_ipam_range(address_request):
            outcome = requests.allocate_address(address_request, address_request.low)
        if outcome is None and member is not None and member.handover.is_leaving:
            raise LocalError("IPAM request refused: this peer is leaving the network")
        if outcome is None and self.has_clone:
            raise LocalError(CLONED)
        if outcome is None and self.is_active():
            outcome = requests.try_allocate(address_request)
        if outcome is None:
            requests.enqueue(request, address_request)
        else:
            self._outbox.queue_request_result(request, outcome)

    def _take_over_ranges(self, request: int, peer: PeerName) -> None:
        if self._ring_member is None:
            raise LocalError("IPAM is not initialised yet, so the peer has no IP ranges to take over")
        if peer == self.me:
            raise LocalError("cannot run rmpeer on this peer itself; run `weave reset` to hand over its IP ranges")
        if peer in self.reachable:
            raise peer_alive_error(self.format_peer(peer))
        if self.is_superseded:
            raise LocalError(self.status())
        self._ring_member.takeovers.take_over(request, peer)

    # --- events of the mesh ------------------------------------------------------------------------------------------

    def peers_changed(
        self, reachable: frozenset[PeerName], nicknames: Mapping[PeerName, str], now: float
    ) -> list[Effect]:
        """Update the set of reachable peers and the nicknames of all known peers."""
        before = self.reachable
        self.reachable = reachable - {self.me}
        self.nicknames = dict(nicknames)
        self.bootstrap.peers_changed(self.reachable)
        self.bootstrap.paxos.reschedule_ballot(now)
        if self._ring_member is None and self.reachable - before:
            self.startup_sync.reset_settling()
        if self._ring_member is not None:
            self._ring_member.peers_became_reachable(self.reachable - before, now)
            if self.reachable and not before and self._was_any_peer_reachable and self._ring_member.ring_peers():
                self.startup_sync.start(now)  # the local space may have been taken over during the partition
            self._ring_member.should_retry_requests = True
            self._ring_member.check_ring_precedence()
        self._was_any_peer_reachable |= bool(self.reachable)
        return self._collect_effects(now)

    def targets_changed(self, targets: frozenset[PeerName], now: float) -> list[Effect]:
        """Update the set of peers that the operator configured this peer to connect to."""
        if targets == self.bootstrap.configured_peers:
            return []
        self.bootstrap.configured_peers = targets
        if self._ring_member is not None:
            self._ring_member.check_ring_precedence()
        return self._collect_effects(now)

    def nodes_changed(self, peers: frozenset[PeerName], ready: frozenset[PeerName], now: float) -> list[Effect]:
        """Update the set of peers that are Kubernetes nodes, and the subset whose nodes are Ready."""
        self._was_node_deleted |= self._has_node and self.me not in peers
        self._has_node = self.me in peers
        self.ready_peers = ready
        return self._collect_effects(now)

    def entries_changed(self, changes: Sequence[tuple[PeerName, bytes, bytes | None]], now: float) -> list[Effect]:
        """Process changed gossip entries. Entries with this peer's name come from a previous router process."""
        ranges: list[tuple[PeerName, RangeEntry]] = []
        is_about_rings = False
        for owner, key, value in changes:
            if owner == self.me:
                self._outbox.record_published_entry(key, value)
            try:
                entry = self._key_codec.decode(key, value)
            except RemoteError:
                self.refused[MALFORMED_ENTRY] += 1
                continue
            if isinstance(entry, RangeEntry):
                ranges.append((owner, entry))
            elif entry is not None:
                is_about_rings |= self._may_reveal_competing_ring(owner, entry, now)
                self.bootstrap.handle_gossip_entry(owner, entry)
        self._ranges_changed(ranges, now)
        self.bootstrap.paxos.reschedule_ballot(now)
        if is_about_rings and self._ring_member is not None:
            self._ring_member.check_ring_precedence()
        return self._collect_effects(now)

    def handle_unicast(self, source: PeerName, payload: bytes, now: float) -> list[Effect]:
        """Process a unicast message of another peer."""
        if self._ring_member is None:
            return []
        self._ring_member.handle_unicast(source, payload, now)
        return self._collect_effects(now)

    def _may_reveal_competing_ring(self, peer: PeerName, entry: AnyEntry, now: float) -> bool:
        """Return whether a gossip entry may reveal a competing IPAM ring.

        If the entry shows that `peer` has gained free addresses, also retry the pending space requests to `peer`.
        """
        if not isinstance(entry, FreeSpaceEntry):
            return isinstance(entry, InitialAllocationEntry | RingTiebreakEntry)
        if self._ring_member is None:
            return False
        before = self.bootstrap.free_space_hints.get(peer)
        if before is None or entry.free_count_log2 > before.free_count_log2:
            self._ring_member.space_requester.retry_peers([peer], now)
        local = self._ring_member.ownership.initial_allocation.ring_id
        return self.is_superseded or entry.ring_id != local or (before is not None and before.ring_id != local)

    def _ranges_changed(self, entries: Sequence[tuple[PeerName, RangeEntry]], now: float) -> None:
        if self._ring_member is not None:
            self._ring_member.ranges_changed(entries, now)
        if self._ring_member is None or self.is_solo:
            self._ranges_received_before_ring.update(((owner, entry.block), entry) for owner, entry in entries)

    # --- getting a ring ----------------------------------------------------------------------------------------------

    def _join_ring(self, initial: InitialAllocation) -> RingMember:
        self._ring_member = RingMember(self, initial, self.startup_sync, self._outbox, self._rng)
        self.ownership = self._ring_member.ownership
        return self._ring_member

    def _join_or_create_ring(self, now: float) -> None:
        """Join the ring of the other peers, or help to create one."""
        is_needed = bool(self.address_requests.pending_by_id or self.address_requests.requests_awaiting_ring)
        initial = self.bootstrap.find_or_create_ring(is_needed, self.startup_sync.is_done, now)
        if initial is None:
            if self.reachable.intersection(self.bootstrap.paxos.voters()):
                self.startup_sync.start_settling(now)
            return
        is_new = not self.bootstrap.has_known_ring()
        member = self._join_ring(initial)
        member.join(now)
        if isinstance(self._init_mode, SeedMode):
            self.startup_sync.is_done = True
        elif not is_new or not self.startup_sync.is_done:
            # a previous process of this peer may have owned a part of the ring
            start_sync = self.startup_sync.start_after_election if self.me in initial.peers else self.startup_sync.start
            start_sync(now)
        self._merge_early_ranges(member, now)

    def _join_awaited_ring(self, ring_id: bytes, now: float) -> None:
        initial = self.bootstrap.find_ring(ring_id)
        if initial is None:
            return
        self._awaited_ring_id = None
        self.is_claiming = True
        self._outbox.persist([*self._row_codec.put_initial_allocation(initial), self._row_codec.set_claiming(True)])
        member = self._join_ring(initial)
        member.join(now)
        self.startup_sync.start(now, settle_s=JOIN_SETTLE_S)
        self._merge_early_ranges(member, now)

    def _merge_early_ranges(self, member: RingMember, now: float) -> None:
        early = self._ranges_received_before_ring
        self._ranges_received_before_ring = {}
        member.ranges_changed([(owner, early[owner, block]) for owner, block in sorted(early)], now)
        member.check_ring_precedence()

    # --- the end of every event --------------------------------------------------------------------------------------

    def _collect_effects(self, now: float) -> list[Effect]:
        """Process pending requests and expired timers, and return all effects of the event."""
        if self.startup_sync.has_timed_out(now):
            self._finish_startup_sync()
        if self._awaited_ring_id is not None:
            self._join_awaited_ring(self._awaited_ring_id, now)
        elif self._ring_member is None:
            self._join_or_create_ring(now)
        if self._ring_member is not None:
            self._sync_until_peer_replies(now)
            self._ring_member.process_requests_and_timers(now)
            self._record_membership_progress(self._ring_member)
        return self._outbox.drain()

    def _sync_until_peer_replies(self, now: float) -> None:
        """Restart the sync for as long as an unreachable Kubernetes node may have taken over the local space."""
        if not self.reachable and self.me not in self.ready_peers:
            self.startup_sync.has_reply = False  # a deleted node is only "not Ready" at first
        if self._was_node_deleted:
            if self.ready_peers - self.reachable - {self.me}:
                self.startup_sync.has_reply = False  # the peer that replied may have been deleted too
            elif self._has_node:
                self._was_node_deleted = False
        if self.startup_sync.is_done and self.needs_sync_reply:
            self.startup_sync.start(now, settle_s=START_SETTLE_S)

    def _record_membership_progress(self, member: RingMember) -> None:
        """Store that a solo host has got a peer, or that a former solo host owns all of its addresses."""
        ring = member.ownership.ring
        if self.is_solo and (
            self.reachable
            or ring.reassigned_block_count
            or self.bootstrap.has_other_member(ring.initial_allocation.ring_id)
        ):
            self._has_had_peer = True
            self._ranges_received_before_ring.clear()
            self._outbox.persist([self._row_codec.put_shared()])
        if self.is_claiming and not self.unowned_addresses():
            self.is_claiming = False
            self._outbox.persist([self._row_codec.set_claiming(False)])

    def _finish_startup_sync(self) -> None:
        self.startup_sync.is_done = True
        self._schedule_request_retry()

    def _schedule_request_retry(self) -> None:
        if self._ring_member is not None:
            self._ring_member.should_retry_requests = True
