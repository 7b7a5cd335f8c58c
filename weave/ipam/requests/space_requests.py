"""Requests space from other peers when the local space cannot serve a request.

There is one search for each part of the range that has a pending request. A search queries one owner at a time, chosen
at random and weighted by free space. After a denial or a timeout it tries the next owner. When all owners were tried,
it backs off exponentially, until an owner may have free space again. A late grant is still accepted, because the sender
has already transferred the space.

If another peer has taken over this peer's ranges, local containers may use addresses that the other peer now owns. This
peer requests those addresses back, with one search for each contiguous run of addresses.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING

from weave.ipam import limits
from weave.ipam.encoding.messages import MAX_NONCE, SpaceRequest
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random

type Bounds = tuple[int, int]
type Weights = dict[PeerName, float]
"""The owners to query, with their weights."""


@dataclass(slots=True)
class SpaceSearch:
    """The state of the search for a peer that can grant free space in one address interval."""

    queried_peer: PeerName | None = None
    nonce: int = 0
    deadline: float = inf
    denied_by: set[PeerName] = field(default_factory=set)
    reply_pending_by_peer: dict[PeerName, bool] = field(default_factory=dict)
    """For each queried peer, whether its answer is outstanding. False means that the peer has denied the request."""
    retry_at: float = 0.0
    backoff_s: float = limits.SPACE_BACKOFF_S

    def forget_denials(self, peers: Iterable[PeerName]) -> None:
        """Forget that these peers denied a request for free addresses, because they may have free addresses now.

        The search may then query these peers again.
        """
        for peer in tuple(peers):
            self.denied_by.discard(peer)
            if self.reply_pending_by_peer.get(peer) is False:
                del self.reply_pending_by_peer[peer]

    def reset_backoff(self, now: float) -> None:
        """Reset the backoff, so that this search for free addresses queries the peers again immediately."""
        self.retry_at = now
        self.backoff_s = limits.SPACE_BACKOFF_S


@dataclass(frozen=True, slots=True)
class SpaceSearchStep:
    """The next step of a search for free space: a request to one peer, or nothing if all peers were tried."""

    bounds: Bounds
    peer: PeerName | None = None
    request: SpaceRequest | None = None


class SpaceRequester:
    """Requests free address space from other peers, with one search per address interval."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._searches: dict[Bounds, SpaceSearch] = {}
        self._intervals_to_reclaim: frozenset[Bounds] = frozenset()
        self._sent_requests: OrderedDict[tuple[PeerName, int], Bounds] = OrderedDict()

    def set_intervals_to_request(self, needed: Iterable[Bounds], in_use: Iterable[Bounds] = ()) -> None:
        """Set the address intervals to request from other peers. Requests that are already in progress continue.

        `needed` lists the intervals in which free addresses are needed. `in_use` lists the intervals to reclaim because
        local containers already use their addresses.
        """
        self._intervals_to_reclaim = frozenset(in_use)
        self._searches = {
            bounds: self._searches.get(bounds) or SpaceSearch()
            for bounds in (*needed, *sorted(self._intervals_to_reclaim))
        }

    def retry_peers(self, peers: Iterable[PeerName], now: float) -> None:
        """Ask these peers for address space again, because they may have free addresses now."""
        peers = set(peers)
        for search in self._searches.values():
            search.forget_denials(peers)
            search.reset_backoff(now)

    def advance_searches(self, weights_for: Callable[[Bounds], Weights], now: float) -> list[SpaceSearchStep]:
        """Advance the searches for free addresses that are due, and return their next steps.

        A search that is still waiting has no step.
        """
        steps = []
        for bounds, search in self._searches.items():
            step = self._advance_search(bounds, search, weights_for, now)
            if step is not None:
                steps.append(step)
        return steps

    def record_reply(self, peer: PeerName, nonce: int, *, granted: bool, is_postponed: bool = False) -> Bounds | None:
        """Process a peer's reply to a space request; return the requested interval, or None if no request matches.

        A peer that postpones the request has not reported whether it has free addresses, so the peer counts as not
        having answered.
        """
        bounds = self._sent_requests.pop((peer, nonce), None)
        search = None if bounds is None else self._searches.get(bounds)
        if search is None:
            return bounds
        search.reply_pending_by_peer[peer] = is_postponed
        if search.nonce == nonce:
            search.queried_peer = None
        if granted:
            search.forget_denials(search.reply_pending_by_peer)
            search.backoff_s = limits.SPACE_BACKOFF_S
        else:
            search.denied_by.add(peer)
        return bounds

    def peers_yet_to_reply(self) -> set[PeerName]:
        """Return the peers that have not answered a space request."""
        return {
            peer
            for search in self._searches.values()
            for peer, is_silent in search.reply_pending_by_peer.items()
            if is_silent
        }

    def deadline(self) -> float:
        """Return the time at which `advance_searches` must next be called."""
        return min(
            (search.retry_at if search.queried_peer is None else search.deadline for search in self._searches.values()),
            default=inf,
        )

    def _advance_search(
        self, bounds: Bounds, search: SpaceSearch, weights_for: Callable[[Bounds], Weights], now: float
    ) -> SpaceSearchStep | None:
        if search.queried_peer is not None and now >= search.deadline:
            search.denied_by.add(search.queried_peer)
            search.reply_pending_by_peer[search.queried_peer] = True
            search.queried_peer = None
        if search.queried_peer is not None or now < search.retry_at:
            return None
        weights = {peer: weight for peer, weight in weights_for(bounds).items() if peer not in search.denied_by}
        if not weights:
            search.denied_by.clear()
            search.retry_at = now + search.backoff_s
            search.backoff_s = min(2 * search.backoff_s, limits.SPACE_BACKOFF_MAX_S)
            return SpaceSearchStep(bounds)
        search.queried_peer = self._pick_peer(weights)
        search.reply_pending_by_peer.setdefault(search.queried_peer, True)
        search.nonce = self._rng.randint(1, MAX_NONCE)
        search.deadline = now + limits.SPACE_REQUEST_TIMEOUT_S
        self._record_sent_request(search.queried_peer, search.nonce, bounds)
        return SpaceSearchStep(
            bounds, search.queried_peer, SpaceRequest(search.nonce, *bounds, bounds in self._intervals_to_reclaim)
        )

    def _pick_peer(self, weights: Weights) -> PeerName:
        point = self._rng.random() * sum(weights.values())
        for peer in sorted(weights):
            point -= weights[peer]
            if point < 0:
                return peer
        return max(weights)

    def _record_sent_request(self, peer: PeerName, nonce: int, bounds: Bounds) -> None:
        self._sent_requests[peer, nonce] = bounds
        while len(self._sent_requests) > limits.MAX_TRACKED_REQUESTS:
            self._sent_requests.popitem(last=False)
