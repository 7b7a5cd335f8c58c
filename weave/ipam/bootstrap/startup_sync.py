"""Syncs the ring with another peer when the local view may be stale.

* After a restart: the state file may have been restored from a backup, and list space that was since granted to other
  peers.
* When a peer joins an existing ring: a previous process of this peer may have owned a part of that ring.
* After a system suspend or a partition: another peer may have taken over the local space.

Until another peer responds or the sync times out, this peer neither allocates addresses nor grants space. On
Kubernetes, a sync that times out can start again (`IpamStatus.needs_sync_reply`).
"""

from collections.abc import Sequence
from math import inf
from typing import TYPE_CHECKING

from weave.ipam import limits
from weave.ipam.encoding.messages import MAX_NONCE
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random


class StartupRingSync:
    """Tracks whether the local view of the ring is up to date."""

    def __init__(self, rng: Random) -> None:
        self.is_done = False
        self.has_reply = False
        """Whether the reply of a peer has completed a sync, as opposed to a timeout."""
        self._rng = rng
        self._timeout_at = inf
        self._next_request_at = inf
        self._nonce = -1
        self._min_sync_duration_s = 0.0
        self._min_duration_ends_at = inf
        """The time from which a response completes the sync; infinity until `start_settling` is called."""

    def start(self, now: float, timeout_s: float = limits.SYNC_GRACE_S, settle_s: float = 0.0) -> None:
        """Start syncing the IPAM ring with another peer, with a timeout of `timeout_s`.

        If a sync is already running, the later deadline applies. The sync lasts at least `settle_s` after the first
        request, so that gossip can converge.
        """
        earlier = now if self.is_done or self._timeout_at == inf else self._timeout_at
        self._timeout_at = max(earlier, now + timeout_s)
        self._min_sync_duration_s = settle_s if self.is_done else max(settle_s, self._min_sync_duration_s)
        self._min_duration_ends_at = inf
        self._next_request_at = now
        self._nonce = -1  # a response to an earlier request may be stale
        self.is_done = False

    def start_after_election(self, now: float) -> None:
        """Start syncing a ring that this peer has voted on. Gossip has been settling since `start_settling`."""
        settles_at = self._min_duration_ends_at
        self.start(now)
        self._min_duration_ends_at = settles_at

    def start_settling(self, now: float) -> None:
        """Start the minimum duration of the sync unless it has started, because gossip with a peer has begun."""
        self._min_duration_ends_at = min(self._min_duration_ends_at, now + self._min_sync_duration_s)

    def reset_settling(self) -> None:
        """Make the minimum duration of the sync start again, because the gossip of another peer is about to arrive."""
        self._min_duration_ends_at = inf

    def has_timed_out(self, now: float) -> bool:
        """Return whether the sync has timed out."""
        return not self.is_done and now >= self._timeout_at

    def next_request(self, peers: Sequence[PeerName], now: float) -> tuple[PeerName, int] | None:
        """Return the peer to query and the nonce of the request, or None if no request is due."""
        if self.is_done or not peers or now < self._next_request_at:
            return None
        self._next_request_at = now + limits.SYNC_INTERVAL_S
        self.start_settling(now)
        self._nonce = self._rng.randint(1, MAX_NONCE)
        return peers[self._rng.randrange(len(peers))], self._nonce

    def is_expected_nonce(self, nonce: int) -> bool:
        """Return whether a response with this nonce answers the latest ring sync request."""
        return nonce == self._nonce

    def record_ring_sync_reply(self, now: float) -> bool:
        """Record that a peer has answered the ring sync request; return whether the sync is complete."""
        self.is_done = self.is_done or now >= self._min_duration_ends_at
        self.has_reply |= self.is_done
        self._next_request_at = max(self._next_request_at, self._min_duration_ends_at)
        return self.is_done

    def deadline(self, *, may_request: bool) -> float:
        """Return the time at which the ring sync times out.

        If `may_request` is true and the next sync request is due before the timeout, return the time of that request.
        """
        if self.is_done:
            return inf
        return min(self._timeout_at, self._next_request_at) if may_request else self._timeout_at
