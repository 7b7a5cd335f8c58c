"""A member of the IPAM ring: allocates addresses from its own ranges, and exchanges ranges with other peers.

A `RingMember` is created when the peer learns the initial allocation of its ring, and exists until the router exits
or a solo host switches rings. `may_allocate` returns whether it may currently allocate.
"""

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from weave.errors import RemoteError
from weave.ipam import limits
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.bootstrap.ring_advertisement import RingAdvertiser
from weave.ipam.bootstrap.startup_sync import StartupRingSync
from weave.ipam.encoding.entries import GossipKeyCodec, RangeEntry
from weave.ipam.encoding.messages import (
    Message,
    PeerRangesRequest,
    PeerRangesResponse,
    RangeHandoverMessage,
    SpaceDenial,
    SpaceDenialReason,
    SpaceGrant,
    SpaceRequest,
    decode,
)
from weave.ipam.errors import AddressTaken
from weave.ipam.intervals import IntervalSet
from weave.ipam.outbox import PendingEffects
from weave.ipam.ownership import RingOwnership
from weave.ipam.requests.handover import RangeHandover
from weave.ipam.requests.space_grants import SpaceGranter
from weave.ipam.requests.space_requests import SpaceRequester, Weights
from weave.ipam.requests.takeovers import RangeTakeoverManager
from weave.ipam.ring import OwnedRange
from weave.ipam.status import IpamStatus
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random

MALFORMED_MESSAGE = "malformed ipam message"
UNSOLICITED = "ipam answer that nobody asked for"
LOW_WEIGHT = 0.01
"""The selection weight of a peer that reports no free addresses, so that space requests go to it last."""


class RingMember:
    """Allocates addresses from one ring, and requests, grants and hands over address space."""

    def __init__(
        self,
        core: IpamStatus,
        initial: InitialAllocation,
        startup_sync: StartupRingSync,
        outbox: PendingEffects,
        rng: Random,
    ) -> None:
        self.ownership = RingOwnership(core.me, core.address_range, initial, core.space, outbox)
        self.space_requester = SpaceRequester(rng)
        self.takeovers = RangeTakeoverManager(core.me, self.ownership, rng, self._send, core.address_requests.complete)
        self.handover = RangeHandover(core.me, self.ownership, rng, self._send, core.address_requests.complete)
        self.should_retry_requests = True
        """Whether the state has changed, so that pending requests should be retried."""
        self._ipam_state = core
        self._startup_sync = startup_sync
        self._outbox = outbox
        self._space_granter = SpaceGranter(core.me, self.ownership, lambda: core.reachable)
        self._ring_advertiser = RingAdvertiser(
            initial, GossipKeyCodec(core.address_range), core.bootstrap, core.space, outbox
        )

    def resume_after_restart(self, now: float) -> None:
        """Resume after a restart: quarantine the ranges taken over from dead peers, and gossip this peer's ranges."""
        self.takeovers.quarantine_taken_ranges(now)
        self._ring_advertiser.start(now)
        self.ownership.publish_ranges()

    def join(self, now: float) -> None:
        """Join a ring for the first time."""
        self._ring_advertiser.start(now)

    def may_allocate(self) -> bool:
        """Return whether this peer may allocate addresses and grant space."""
        is_stopped = self.handover.is_leaving or self._ipam_state.is_superseded or self._ipam_state.has_clone
        return self._startup_sync.is_done and not is_stopped

    def deadline(self) -> float:
        """Return the time at which `process_requests_and_timers` must next be called."""
        deadline = min(
            self._startup_sync.deadline(may_request=bool(self._peers_to_sync_with())),
            self._ipam_state.space.deadline(),
            self.takeovers.deadline(),
            self.handover.deadline(),
            self._ring_advertiser.next_publish_at(),
        )
        return min(deadline, self.space_requester.deadline()) if self.may_allocate() else deadline

    def process_requests_and_timers(self, now: float) -> None:
        """Process pending requests and expired timers."""
        requests = self._ipam_state.address_requests
        for request in requests.requests_awaiting_ring:
            self._outbox.queue_request_result(request, None)
        requests.requests_awaiting_ring.clear()
        self.should_retry_requests |= self._ipam_state.space.expire_exclusions(now)
        is_synced = self._startup_sync.is_done
        self.takeovers.advance_takeovers(self._ipam_state.reachable, self.ring_peers() if is_synced else None, now)
        self.handover.advance_handover(self._ipam_state.reachable, self.ring_peers(), now)
        query = self._startup_sync.next_request(self._peers_to_sync_with(), now)
        if query is not None:
            self._send(query[0], PeerRangesRequest(query[1], self._ipam_state.me))
        if self.may_allocate():
            self._serve_pending_requests(now)
        self._ring_advertiser.publish(now)

    def leave(self, request: int, now: float) -> None:
        """Start handing this peer's address ranges over to another peer, and reject the pending requests."""
        self.handover.start(request, self.ring_peers(), now)
        self._ipam_state.address_requests.fail_pending_requests("this peer is leaving the network")

    def peers_became_reachable(self, peers: Collection[PeerName], now: float) -> None:
        """Record that these peers have become reachable."""
        self.space_requester.retry_peers(peers, now)
        self.ownership.release_peer_reservations(peers, now + limits.RETURN_HOLD_S)

    def check_ring_precedence(self) -> None:
        """Check whether another IPAM ring takes precedence over this ring. If not, retry the pending requests."""
        initial = self.ownership.initial_allocation
        bootstrap = self._ipam_state.bootstrap
        bootstrap.publish_ring_tiebreak(initial)
        other = bootstrap.competing_ring(initial)
        self._ipam_state.is_superseded = other is not None and (
            bootstrap.ring_precedence(other[1]) > bootstrap.ring_precedence(initial, is_local=True)
        )
        self.should_retry_requests |= not self._ipam_state.is_superseded and bool(
            self._ipam_state.address_requests.pending_by_id
        )

    # --- gossip ------------------------------------------------------------------------------------------------------

    def ranges_changed(self, entries: Sequence[tuple[PeerName, RangeEntry]], now: float) -> None:
        """Merge the ring records that peers gossip. Ignore records with a different ring id."""
        local = [
            (owner, entry.block, entry.range)
            for owner, entry in entries
            if entry.range is None or entry.ring_id == self.ownership.initial_allocation.ring_id
        ]
        self._merge_ranges([range_ for _, _, range_ in local if range_ is not None], now)
        for owner, block, range_ in local:
            self.ownership.record_gossiped_range(owner, block, range_)

    def _merge_ranges(self, ranges: Sequence[OwnedRange], now: float) -> None:
        changed = self.ownership.merge(ranges)
        if changed:
            self.should_retry_requests = True
            self.space_requester.retry_peers({range_.owner for range_ in changed}, now)

    # --- messages ----------------------------------------------------------------------------------------------------

    def handle_unicast(self, source: PeerName, payload: bytes, now: float) -> None:
        """Process a unicast message of another peer."""
        try:
            message = decode(self._ipam_state.address_range, self.ownership.initial_allocation.ring_id, payload)
        except RemoteError:
            self._ipam_state.refused[MALFORMED_MESSAGE] += 1
            return
        if message is not None and source != self._ipam_state.me:
            self._handle_message(source, message, now)

    def _handle_message(self, source: PeerName, message: Message, now: float) -> None:
        match message:
            case SpaceRequest():
                self._on_space_request(source, message)
            case SpaceGrant():
                if self.space_requester.record_reply(source, message.nonce, granted=True) is None:
                    self._ipam_state.refused[UNSOLICITED] += 1
                else:
                    self._merge_ranges(message.ranges, now)
            case SpaceDenial():
                self._on_space_denial(source, message, now)
            case PeerRangesRequest():
                if message.range_owner == self._ipam_state.me and self.handover.is_leaving:
                    self._send(source, SpaceDenial(message.nonce, SpaceDenialReason.LATER))
                else:
                    self._send(source, self.takeovers.answer_ring_view_request(source, message))
            case PeerRangesResponse():
                self._on_ring_view_response(source, message, now)
            case RangeHandoverMessage():
                self._merge_ranges(message.ranges, now)

    def _on_space_request(self, source: PeerName, request: SpaceRequest) -> None:
        if self.may_allocate():
            self._send(source, self._space_granter.grant_or_deny(source, request))
        else:
            self._send(source, SpaceDenial(request.nonce, SpaceDenialReason.LATER))

    def _on_space_denial(self, source: PeerName, deny: SpaceDenial, now: float) -> None:
        bounds = self.space_requester.record_reply(
            source, deny.nonce, granted=False, is_postponed=deny.reason is SpaceDenialReason.LATER
        )
        if bounds is None:
            was_expected = self.takeovers.on_ring_view_denied(
                source, deny.nonce
            ) or self.handover.record_successor_reply(source, deny.nonce, stays=False)
            self._ipam_state.refused[UNSOLICITED] += not was_expected
            return
        self._merge_ranges(deny.ranges, now)
        if deny.reason is not SpaceDenialReason.IN_USE:
            return
        if bounds[0] in self._ipam_state.space.allocated_outside_owned_space:
            self._ipam_state.contested[bounds[0]] = (
                f"{deny.allocation_owner_id} on {self._ipam_state.format_peer(source)}"
            )
        for request, spec in list(self._ipam_state.address_requests.pending_by_id.items()):
            if spec.claimed_address is not None and spec.bounds == bounds:
                self._ipam_state.address_requests.complete(
                    request,
                    AddressTaken(
                        f"{spec.claimed_address.ip} is in use by {deny.allocation_owner_id} "
                        f"on {self._ipam_state.format_peer(source)}"
                    ),
                )

    def _on_ring_view_response(self, source: PeerName, view: PeerRangesResponse, now: float) -> None:
        if self._startup_sync.is_expected_nonce(view.nonce):
            hold_s = (
                limits.CLONE_SUSPECT_HOLD_S if self._ipam_state.space.is_state_file_cloned else limits.SUSPECT_HOLD_S
            )
            for start, end in view.in_use_intervals:
                self._ipam_state.space.exclude_from_auto_allocation(start, end, now + hold_s)
            self.should_retry_requests |= self._startup_sync.record_ring_sync_reply(now)
        elif not (
            self.takeovers.on_ring_view_response(source, view)
            or self.handover.record_successor_reply(source, view.nonce, stays=True)
        ):
            self._ipam_state.refused[UNSOLICITED] += 1
            return
        self._merge_ranges(view.ranges, now)

    def _send(self, peer: PeerName, message: Message) -> None:
        self._outbox.send(peer, self.ownership.initial_allocation.ring_id, message)

    # --- serving requests --------------------------------------------------------------------------------------------

    def _serve_pending_requests(self, now: float) -> None:
        """Serve pending requests from this peer's address ranges, and ask other peers for more addresses if needed."""
        requests = self._ipam_state.address_requests
        if self.should_retry_requests:
            self.should_retry_requests = False
            requests.serve_pending_requests()
        self.space_requester.set_intervals_to_request(
            requests.requested_address_intervals(),
            self._intervals_to_reclaim() if self._ipam_state.space.allocated_outside_owned_space else (),
        )
        exhausted = []
        for step in self.space_requester.advance_searches(self._donor_weights, now):
            if step.request is not None and step.peer is not None:
                self._send(step.peer, step.request)
            else:
                requests.allocate_fallback_addresses(step.bounds)
                exhausted.append(step.bounds)
        if exhausted and requests.widen_requests(exhausted):
            self.should_retry_requests = True
            self._serve_pending_requests(now)

    def _intervals_to_reclaim(self) -> list[tuple[int, int]]:
        """Return the address intervals that local containers use but other peers own."""
        space = self._ipam_state.space
        contested = self._ipam_state.contested
        for address in contested.keys() - space.allocated_outside_owned_space:
            del contested[address]
        runs = IntervalSet(
            (address, address + 1)
            for address in self._ipam_state.address_range.addresses_in_range(space.allocated_outside_owned_space)
        )
        step = 1 if self._ipam_state.is_claiming else limits.MAX_RECLAIM  # a denial names the user of one address only
        parts = [(at, min(at + step, end)) for start, end in runs for at in range(start, end, step)]

        def is_blocked(address: int) -> bool:
            return address in contested or self.ownership.ring.range_at(address).owner not in self._ipam_state.reachable

        return sorted(parts, key=lambda part: (is_blocked(part[0]), part))[: limits.MAX_CONCURRENT_RECLAIMS]

    def _donor_weights(self, bounds: tuple[int, int]) -> Weights:
        """Return the reachable peers that own addresses within `bounds`, weighted by their estimated free addresses."""
        weights: Weights = {}
        low, high = bounds
        for segment in self.ownership.ring.segments_between(low, high):
            owner = segment.range.owner
            if owner in self._ipam_state.reachable:
                size = min(high, segment.end) - max(low, segment.start)
                weights[owner] = weights.get(owner, 0) + size
        for owner in weights:
            hint = self._ipam_state.bootstrap.free_space_hints.get(owner)
            if hint is not None:
                weights[owner] = (
                    min(weights[owner], (1 << hint.free_count_log2) / 2) if hint.free_count_log2 else LOW_WEIGHT
                )
        return weights

    def ring_peers(self) -> list[PeerName]:
        """Return the reachable peers that are known to run the same ring."""
        return self._ipam_state.bootstrap.reachable_peers_in_ring(self.ownership.initial_allocation.ring_id)

    def _peers_to_sync_with(self) -> list[PeerName]:
        """Return the peers to sync with: the known members of this ring, or else the other reachable peers.

        A peer that is still voting has no ring, and would ignore the request.
        """
        if self._startup_sync.is_done:
            return []
        state = self._ipam_state
        return self.ring_peers() or sorted(state.reachable.difference(state.bootstrap.paxos.voters()))
