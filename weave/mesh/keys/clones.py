"""Detects clones: two machines that run with the same key, for example after a disk was copied.

Three kinds of evidence reveal a clone of this peer: a handshake presents the local key, another peer (a witness) has
seen two processes with that key, or gossip entries signed with that key overwrite the local entries
(`gossip.own_versions`).

The evidence expires, so that this peer soon notices when the clone has stopped. To check that the clone still runs,
this peer dials the clone's published addresses. If they are unreachable, this peer relies on witnesses and gossip
entries, which arrive less often.
"""

from collections.abc import Iterator
from math import inf

from weave.mesh import limits
from weave.model.names import PeerName


class CloneTracker:
    """The recently detected clones of other peers and of this peer."""

    def __init__(self) -> None:
        self._cloned_peers: dict[PeerName, tuple[tuple[str, str], float]] = {}
        """For each cloned peer: the addresses of both machines, and the time of the rejection."""
        self._local_clone_seen_at = -inf
        """The time of the last evidence for a clone of this peer."""
        self._local_clone_alive_until = -inf
        """The time until which the clone counts as running without new evidence."""
        self._handshake_address = ""
        """The address at which this peer has had a handshake with its clone, if any."""
        self._suspected_clone_addresses: tuple[str, ...] = ()
        self._last_clone_dial_at = -inf
        self._next_clone_dial_at = inf
        self._dial_clone_until = -inf

    # --- other peers ---------------------------------------------------------------------------------------------

    def record_cloned_peer(self, peer: PeerName, addresses: tuple[str, str], now: float) -> None:
        """Record that two machines run with a peer's key. `address` belongs to the machine that was rejected."""
        self._cloned_peers[peer] = (addresses, now)

    def expire_cloned_peers(self, now: float) -> None:
        """Forget the clones of other peers that were last detected at least `CLONE_WARNING_S` ago."""
        self._cloned_peers = {
            name: seen for name, seen in self._cloned_peers.items() if now - seen[1] < limits.CLONE_WARNING_S
        }

    def cloned_peers(self) -> Iterator[tuple[PeerName, tuple[str, str]]]:
        """Yield each cloned peer with the addresses of both machines, sorted."""
        for name, (addresses, _) in sorted(self._cloned_peers.items()):
            yield name, addresses

    # --- this peer -----------------------------------------------------------------------------------------------

    def schedule_clone_dials(self, addresses: tuple[str, ...], now: float) -> None:
        """Schedule dials to addresses at which a clone of this peer is suspected."""
        if addresses:
            self._suspected_clone_addresses = addresses
            self._dial_clone_until = max(self._dial_clone_until, now + limits.CLONE_SUSPECTED_S)
            self._next_clone_dial_at = max(now, self._last_clone_dial_at + limits.CLONE_DIAL_MIN_INTERVAL_S)

    def record_local_peer_clone(self, now: float, *, handshake_address: str = "", has_witness: bool = False) -> None:
        """Record evidence that a clone of this peer is running.

        The evidence is a handshake (`handshake_address`) or another peer's report (`has_witness`). If neither is set,
        the evidence is a gossip entry that another process signed with this peer's key.
        """
        self._handshake_address = handshake_address or self._handshake_address
        self._local_clone_seen_at = now
        indirect_s = limits.CLONE_WITNESSED_S if has_witness else limits.CLONE_HIDDEN_S
        lasts_s = limits.CLONE_TIMEOUT_S if self._handshake_address else indirect_s
        self._local_clone_alive_until = max(
            self._local_clone_alive_until if not handshake_address else -inf, now + lasts_s
        )
        self._dial_clone_until = self._local_clone_alive_until
        if self._suspected_clone_addresses:
            self._next_clone_dial_at = min(self._next_clone_dial_at, now + limits.CLONE_DIAL_INTERVAL_S)

    @property
    def local_clone_addresses(self) -> tuple[str, ...]:
        """Return the address of this peer's clone, or else the addresses at which that clone is suspected."""
        return (self._handshake_address,) if self._handshake_address else self._suspected_clone_addresses

    def clone_addresses_to_dial(self, now: float) -> tuple[str, ...]:
        """Return the suspected clone addresses that are due to be dialled."""
        if now < self._next_clone_dial_at:
            return ()
        self._last_clone_dial_at = now
        self._next_clone_dial_at = now + limits.CLONE_DIAL_INTERVAL_S if now < self._dial_clone_until else inf
        return self._suspected_clone_addresses

    def is_local_peer_clone_alive(self, now: float) -> bool:
        """Return whether a clone of this peer is assumed to be still running."""
        return now < self._local_clone_alive_until

    def was_local_peer_clone_seen(self, now: float) -> bool:
        """Return whether a clone of this peer was detected recently."""
        return now - self._local_clone_seen_at < limits.CLONE_WARNING_S

    def deadline(self, now: float) -> float:
        """Return the time to call `clone_addresses_to_dial` or `is_local_peer_clone_alive` next."""
        return min(
            self._next_clone_dial_at, self._local_clone_alive_until if self.is_local_peer_clone_alive(now) else inf
        )
