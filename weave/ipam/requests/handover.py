"""Hands this peer's address ranges over to a successor when this peer leaves the network permanently.

Several peers may leave at once, unaware of each other. So this peer first sends a `PeerRangesRequest` to the peers that
own the fewest addresses. A peer that is also leaving denies the request, and the successor is chosen among the other
peers that answer. This peer retransmits the handover until the successor gossips the ranges, because no other peer
could retransmit it.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import batched
from math import inf
from typing import TYPE_CHECKING

from weave.ipam import limits
from weave.ipam.encoding.messages import MAX_NONCE, PeerRangesRequest, RangeHandoverMessage
from weave.ipam.ownership import RingOwnership
from weave.ipam.requests.takeovers import End, Send
from weave.ipam.ring import OwnedRange
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random


@dataclass(slots=True)
class _HandoverState:
    """The state of a running handover."""

    request_id: int
    nonce: int
    deadline: float
    """The deadline of the current phase: first for the candidates' responses, then for the successor's confirmation."""
    candidates_yet_to_reply: set[PeerName]
    """Candidates that have not answered yet."""
    resend_at: float = -inf
    candidates_staying_in_mesh: set[PeerName] = field(default_factory=set)
    """Candidates that stay in the network."""
    candidates_leaving_mesh: set[PeerName] = field(default_factory=set)
    """Candidates that are leaving too."""
    successor: PeerName | None = None
    transferred_ranges: tuple[OwnedRange, ...] = ()
    transferred_address_count: int = 0


class RangeHandover:
    """Transfers this peer's address ranges to a successor, and passes the result to the callback `end`."""

    def __init__(self, local_peer: PeerName, ownership: RingOwnership, rng: Random, send: Send, on_done: End) -> None:
        self.is_leaving = False
        self._local_peer = local_peer
        self._ownership = ownership
        self._rng = rng
        self._send = send
        self._on_done = on_done
        self._handover: _HandoverState | None = None

    def start(self, request: int, ring_peers: Iterable[PeerName], now: float) -> None:
        """Start handing this peer's ranges to one of `ring_peers`; finish at once if there is no range or no peer."""
        if self._handover is not None:
            self._on_done(self._handover.request_id, 0)
        self.is_leaving = True
        self._handover = None
        candidates = sorted(ring_peers, key=self._successor_sort_key)[: limits.SUCCESSOR_CANDIDATES]
        if not candidates or not self._ownership.owned_segments:
            self._on_done(request, 0)
            return
        self._handover = _HandoverState(
            request, self._rng.randint(1, MAX_NONCE), now + limits.SUCCESSOR_CHOICE_S, set(candidates)
        )

    def record_successor_reply(self, peer: PeerName, nonce: int, *, stays: bool) -> bool:
        """Record a candidate successor's reply to the `PeerRangesRequest`; return False if no reply was expected.

        `stays` is False if the candidate is also leaving the network.
        """
        handover = self._handover
        if handover is None or handover.nonce != nonce or peer not in handover.candidates_yet_to_reply:
            return False
        handover.candidates_yet_to_reply.discard(peer)
        (handover.candidates_staying_in_mesh if stays else handover.candidates_leaving_mesh).add(peer)
        return True

    def advance_handover(self, reachable: frozenset[PeerName], ring_peers: Iterable[PeerName], now: float) -> None:
        """Advance the handover: query the candidates, choose a successor, send the ranges, or finish."""
        handover = self._handover
        if handover is None:
            return
        if handover.successor is None:
            handover.candidates_yet_to_reply &= reachable
            if handover.candidates_yet_to_reply and now < handover.deadline:
                self._probe_successor_candidates(handover, now)
                return
            # if no candidate responded, fall back to any reachable peer that is not known to be leaving
            staying = (
                handover.candidates_staying_in_mesh & reachable or set(ring_peers) - handover.candidates_leaving_mesh
            )
            if not staying:
                self._finish(handover)
                return
            self._transfer(handover, min(staying, key=self._successor_sort_key), now)
        if all(map(self._ownership.is_published_by_owner, handover.transferred_ranges)) or now >= handover.deadline:
            self._finish(handover)
        elif now >= handover.resend_at:
            handover.resend_at = now + limits.HANDOVER_RESEND_S
            self._send_ranges(handover)

    def deadline(self) -> float:
        """Return the time at which `advance_handover` must next be called."""
        return inf if self._handover is None else min(self._handover.deadline, self._handover.resend_at)

    def cancel(self, request: int) -> None:
        """Cancel the handover. Space that is already transferred is not reclaimed."""
        handover = self._handover
        if handover is not None and handover.request_id == request:
            self._handover = None
            self.is_leaving = handover.successor is not None

    def _successor_sort_key(self, peer: PeerName) -> tuple[int, PeerName]:
        return self._ownership.address_count_of(peer), peer

    def _probe_successor_candidates(self, handover: _HandoverState, now: float) -> None:
        """Send a `PeerRangesRequest` as a liveness probe to each candidate successor that has not answered yet."""
        if now >= handover.resend_at:
            handover.resend_at = now + limits.VIEW_RESEND_S
            for peer in sorted(handover.candidates_yet_to_reply):
                self._send(peer, PeerRangesRequest(handover.nonce, peer))

    def _transfer(self, handover: _HandoverState, successor: PeerName, now: float) -> None:
        """Record in the IPAM ring that the successor now owns all of this peer's address ranges."""
        segments = list(self._ownership.owned_segments)
        handover.successor = successor
        handover.transferred_address_count = sum(segment.size for segment in segments)
        handover.transferred_ranges = tuple(self._ownership.ring.transfer_all(segments, successor, self._local_peer))
        handover.resend_at = now
        handover.deadline = now + limits.HANDOVER_TIMEOUT_S
        self._ownership.merge(handover.transferred_ranges)

    def _send_ranges(self, handover: _HandoverState) -> None:
        assert handover.successor is not None
        rest = [range_ for range_ in handover.transferred_ranges if not self._ownership.is_published_by_owner(range_)]
        for part in batched(rest, limits.MAX_ENTRIES_PER_MESSAGE):
            self._send(handover.successor, RangeHandoverMessage(handover.nonce, part))

    def _finish(self, handover: _HandoverState) -> None:
        self._handover = None
        self._on_done(handover.request_id, handover.transferred_address_count)
