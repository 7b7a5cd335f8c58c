"""Choose version numbers for this peer's gossip entries that supersede the entries of previous processes.

Versions begin at the incarnation number, a restart counter. Received entries with this peer's signature and a higher
version have two possible causes:

* The state file was restored from a backup, so it is older than what this peer has published.
* A clone runs with the same key.

In both cases this peer raises its incarnation by `INCARNATION_BUMP` and rewrites its entries, so that they replace the
foreign entries. No previous process of this peer can have reached that incarnation. So if even higher versions arrive
afterwards, a running clone has written them in response.
"""

from math import inf

from weave.mesh import limits
from weave.mesh.gossip.entries import INCARNATION_SHIFT

INCARNATION_BUMP = 1024
"""The increase of the incarnation: more than the number of restarts between a backup and its restore."""
GATHER_S = 1.0
"""How long foreign entries are collected before they are overwritten; they list addresses that may be in use."""


class LocalVersionTracker:
    """Tracks this process's gossip versions, and detects entries that another process signed with the same key."""

    def __init__(self, incarnation: int) -> None:
        self.incarnation = incarnation
        self.unknown_own_version_seen_at = -inf
        """When entries that are newer than the state file last arrived."""
        self.next_incarnation_bump_at = inf
        """The time at which the next incarnation bump is due."""
        self._has_bumped_incarnation = False
        self._max_unknown_own_version = 0
        self._bump_not_before = -inf
        self._bump_backoff_s = limits.REASSERT_INTERVAL_S

    @property
    def first_version(self) -> int:
        """Return this process's first gossip version; lower versions belong to this peer's previous processes."""
        return self.incarnation << INCARNATION_SHIFT

    def is_unknown_own_version(self, version: int) -> bool:
        """Return whether a received version is higher than any that this peer's previous processes could have used."""
        return version > self.first_version

    def record_unknown_own_version(self, version: int, now: float) -> bool:
        """Record a version that another process wrote with this peer's key; return True if that process is a clone."""
        is_answer = self._has_bumped_incarnation and version > self._max_unknown_own_version
        self._max_unknown_own_version = max(self._max_unknown_own_version, version)
        self.unknown_own_version_seen_at = now
        self.next_incarnation_bump_at = min(self.next_incarnation_bump_at, max(now + GATHER_S, self._bump_not_before))
        return is_answer

    def bump_incarnation(self, now: float) -> bool:
        """Raise the incarnation number above that of any other process; return whether to republish local entries.

        Repeated bumps back off exponentially, to limit the traffic between two clones.
        """
        self.next_incarnation_bump_at = inf
        if not self.is_unknown_own_version(self._max_unknown_own_version):
            return False
        self.incarnation = (self._max_unknown_own_version >> INCARNATION_SHIFT) + INCARNATION_BUMP
        self._has_bumped_incarnation = True
        self._bump_not_before = now + self._bump_backoff_s
        self._bump_backoff_s = min(2 * self._bump_backoff_s, limits.REASSERT_INTERVAL_MAX_S)
        return True
