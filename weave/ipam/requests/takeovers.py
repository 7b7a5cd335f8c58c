"""Takes over all space of a dead peer.

The addresses of the dead peer's containers stay reserved, because the peer may return with those containers. A takeover
first waits until the local view of the ring is up to date (`startup_sync`). Then it sends a `PeerRangesRequest` to all
reachable peers, because the dead peer may have granted ranges shortly before it died. If two peers take over the same
ranges, the `PeerRangesRequest` reveals the conflict, and one peer aborts. In case that message is lost, taken-over
space is quarantined, so that gossip settles the ownership before an address is allocated twice.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING

from weave.errors import LocalError
from weave.ipam import limits
from weave.ipam.effects import Outcome
from weave.ipam.encoding.messages import (
    MAX_NONCE,
    Message,
    PeerRangesRequest,
    PeerRangesResponse,
    SpaceDenial,
    SpaceDenialReason,
)
from weave.ipam.intervals import IntervalSet
from weave.ipam.ownership import RingOwnership
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random

type Send = Callable[[PeerName, Message], None]
type End = Callable[[int, Outcome], None]


@dataclass(slots=True)
class Takeover:
    """The takeover of a dead peer's ranges."""

    dead_peer: PeerName
    nonce: int
    peers_yet_to_reply: set[PeerName] = field(default_factory=set)
    """The peers that have not answered yet."""
    resend_at: float = inf
    deadline: float = inf
    """When to stop waiting for responses; infinity until the view request is sent."""


class RangeTakeoverManager:
    """Takes over the ranges of dead peers, and passes the result of each takeover to the callback `end`."""

    def __init__(self, local_peer: PeerName, ownership: RingOwnership, rng: Random, send: Send, on_done: End) -> None:
        self._local_peer = local_peer
        self._ownership = ownership
        self._rng = rng
        self._send = send
        self._on_done = on_done
        self._takeovers: dict[int, Takeover] = {}

    def take_over(self, request: int, peer: PeerName) -> None:
        """Start taking over the ranges of another peer, which must be unreachable."""
        self._takeovers[request] = Takeover(peer, self._rng.randint(1, MAX_NONCE))

    def answer_ring_view_request(self, source: PeerName, query: PeerRangesRequest) -> PeerRangesResponse | SpaceDenial:
        """Return the known ring records; those that `query.range_owner` owns or wrote come first.

        The sender is either taking over the ranges of `query.range_owner` or syncing its own ranges. If the sender and
        this peer are taking over the same ranges, the peer with the lower name aborts its takeover.
        """
        for request, takeover in list(self._takeovers.items()):
            if takeover.dead_peer == query.range_owner and source != query.range_owner:
                if source < self._local_peer:
                    return SpaceDenial(query.nonce, SpaceDenialReason.IN_USE)
                self._abort_takeover(request, source)
        ranges = sorted(
            self._ownership.ring.ranges(), key=lambda range_: query.range_owner not in (range_.owner, range_.written_by)
        )
        in_use = self._in_use_ip_intervals_of(query.range_owner) if query.range_owner == source else ()
        return PeerRangesResponse(query.nonce, tuple(ranges[: limits.MAX_ENTRIES_PER_MESSAGE]), in_use)

    def _in_use_ip_intervals_of(self, peer: PeerName) -> tuple[tuple[int, int], ...]:
        """Return the intervals of a dead peer's ranges that contain IPs still in use on some host."""
        ring = self._ownership.ring
        space = self._ownership.address_pool
        in_use = IntervalSet(
            (address, address + 1)
            for address, peers in space.addresses_used_by_peers()
            if peer in peers or ring.range_at(address).owner == peer
        )
        for address in ring.address_range.addresses_in_range(space.allocated_outside_owned_space):
            if ring.range_at(address).owner == peer:
                in_use.add(address, address + 1)
        return in_use.covering_intervals(limits.MAX_INTERVALS)

    def on_ring_view_response(self, peer: PeerName, view: PeerRangesResponse) -> bool:
        """Record a peer's response to a `PeerRangesRequest`; return whether the response was expected."""
        for takeover in self._takeovers.values():
            if takeover.nonce == view.nonce and peer in takeover.peers_yet_to_reply:
                takeover.peers_yet_to_reply.discard(peer)
                return True
        return False

    def on_ring_view_denied(self, peer: PeerName, nonce: int) -> bool:
        """Abort the takeover whose `PeerRangesRequest` was denied by `peer`; return whether there was such a takeover.

        The denial means that `peer` is taking over the same ranges.
        """
        for request, takeover in list(self._takeovers.items()):
            if takeover.nonce == nonce and peer in takeover.peers_yet_to_reply:
                self._abort_takeover(request, peer)
                return True
        return False

    def _abort_takeover(self, request: int, taker: PeerName) -> None:
        takeover = self._takeovers.pop(request)
        self._on_done(request, LocalError(f"rmpeer aborted: {taker} is taking over the ranges of {takeover.dead_peer}"))

    def _take_over_ranges(self, peer: PeerName, now: float) -> int:
        segments = self._ownership.ring.segments_of(peer)
        for segment in segments:
            self._ownership.address_pool.quarantine(segment.start, segment.end, now + limits.TAKEOVER_HOLD_S)
        self._ownership.merge(
            self._ownership.ring.transfer_all(segments, self._local_peer, self._local_peer, limits.TAKEOVER_BUMP)
        )
        self._ownership.reserve_addresses_used_by(peer)
        return sum(segment.size for segment in segments)

    def quarantine_taken_ranges(self, now: float) -> None:
        """Restart the quarantine of ranges taken over from dead peers, because a router restart loses the timers."""
        for segment in self._ownership.owned_segments:
            if segment.range.written_by == self._local_peer and segment.range.version:
                self._ownership.address_pool.quarantine(segment.start, segment.end, now + limits.TAKEOVER_HOLD_S)

    # --- time ----------------------------------------------------------------------------------------------------

    def advance_takeovers(
        self, reachable: frozenset[PeerName], ring_peers: Iterable[PeerName] | None, now: float
    ) -> None:
        """Advance each takeover of a dead peer's ranges.

        A takeover asks the other peers for their view of those ranges (`PeerRangesRequest`). The takeover ends once all
        peers have answered or the wait times out.

        `ring_peers` are the reachable members of the ring, or None while the local copy of the ring may be stale. A
        takeover fails if the supposedly dead peer is reachable again.
        """
        for request, takeover in list(self._takeovers.items()):
            if takeover.deadline == inf:
                if ring_peers is None:
                    continue
                takeover.peers_yet_to_reply = set(ring_peers)
                takeover.resend_at = now
                takeover.deadline = now + limits.VIEW_TIMEOUT_S
            takeover.peers_yet_to_reply &= reachable
            if takeover.peers_yet_to_reply and now < takeover.deadline:
                self._request_ring_views(takeover, now)
                continue
            del self._takeovers[request]
            is_alive = takeover.dead_peer in reachable
            self._on_done(
                request,
                peer_alive_error(takeover.dead_peer) if is_alive else self._take_over_ranges(takeover.dead_peer, now),
            )

    def _request_ring_views(self, takeover: Takeover, now: float) -> None:
        if now >= takeover.resend_at:
            takeover.resend_at = now + limits.VIEW_RESEND_S
            for peer in sorted(takeover.peers_yet_to_reply):
                self._send(peer, PeerRangesRequest(takeover.nonce, takeover.dead_peer))

    def deadline(self) -> float:
        """Return the time at which `advance_takeovers` must next be called."""
        return min((min(takeover.deadline, takeover.resend_at) for takeover in self._takeovers.values()), default=inf)

    def cancel(self, request: int) -> None:
        """Cancel a takeover, unless it is complete."""
        self._takeovers.pop(request, None)


def peer_alive_error(peer: str) -> LocalError:
    """Return the error for a takeover of a reachable peer."""
    return LocalError(
        f"{peer} is reachable; only the ranges of a dead peer can be taken over. To remove a running "
        "peer, run `weave reset` on its host"
    )
