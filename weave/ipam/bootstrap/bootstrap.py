"""Bootstraps the ring of a peer, and detects competing rings.

Each peer gossips the id of its ring, along with its free address count. A few peers also publish the ring's initial
allocation. A peer without a ring joins the ring of the reachable peers. If there is no such ring, `--ipalloc-init`
selects how to create it.

Only a solo host switches rings (`IpamCore.switch_ring`). The mesh keeps all other networks separate. If two rings
meet in one mesh nevertheless, one ring takes precedence (`RingBootstrap.ring_precedence`). Peers of the other ring keep
their addresses, but stop allocating until an operator resolves the conflict.
"""

from collections.abc import Iterable
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING

from weave.ipam.blocks import AllocationRange
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.bootstrap.modes import ConsensusMode, InitMode, ObserverMode, SeedMode
from weave.ipam.bootstrap.paxos import Paxos, Vote
from weave.ipam.encoding.codec import encode_vote
from weave.ipam.encoding.entries import (
    JOINING,
    BootstrapEntry,
    FreeSpaceEntry,
    GossipKeyCodec,
    InitialAllocationEntry,
    ObserverRingRequestEntry,
    RingTiebreakEntry,
    VoteEntry,
    encode_observer_request,
)
from weave.ipam.encoding.rows import IpamRowCodec
from weave.ipam.limits import SEED_COPIES
from weave.ipam.outbox import PendingEffects
from weave.model.addresses import IPNetwork
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random


class RingBootstrap:
    """Tracks the rings that peers publish, and finds or creates a ring for this peer."""

    def __init__(
        self,
        local_peer: PeerName,
        address_range: AllocationRange,
        mode: InitMode,
        vote: Vote | None,
        rng: Random,
        outbox: PendingEffects,
    ) -> None:
        self.paxos = Paxos(local_peer, mode.expected if isinstance(mode, ConsensusMode) else 0, vote, rng)
        self.free_space_hints: dict[PeerName, FreeSpaceEntry] = {}
        self.configured_peers: frozenset[PeerName] = frozenset()
        """The peers that the operator configured this peer to connect to."""
        self._peers_yielding_tiebreak: set[PeerName] = set()
        """The remote peers that yield to another ring."""
        self._local_peer = local_peer
        self._address_range = address_range
        self.mode = mode
        self._outbox = outbox
        self._key_codec = GossipKeyCodec(address_range)
        self._row_codec = IpamRowCodec(address_range)
        self._last_stored_vote = self.paxos.vote
        """The last stored vote. A vote without a promise need not be stored."""
        self._initial_allocations_by_peer: dict[PeerName, InitialAllocation] = {}
        self._observer_ring_requests: dict[PeerName, IPNetwork] = {}
        self._mismatched_ranges: dict[PeerName, IPNetwork] = {}
        self._reachable_peers: frozenset[PeerName] = frozenset()

    # --- events --------------------------------------------------------------------------------------------------

    def handle_gossip_entry(self, peer: PeerName, entry: BootstrapEntry) -> None:
        """Process a peer's gossip entry about finding or creating the IPAM ring, such as a ring id or a Paxos vote."""
        match entry:
            case InitialAllocationEntry(initial):
                _set_or_remove(self._initial_allocations_by_peer, peer, initial)
            case FreeSpaceEntry():
                _set_or_remove(self.free_space_hints, peer, entry if entry.ring_id else None)
            case RingTiebreakEntry(is_yielding):
                (self._peers_yielding_tiebreak.add if is_yielding else self._peers_yielding_tiebreak.discard)(peer)
            case ObserverRingRequestEntry(network):
                _set_or_remove(self._observer_ring_requests, peer, network)
                self._record_range_mismatch(peer, network)
            case VoteEntry(network, vote):
                self._record_range_mismatch(peer, network)
                if vote is not None and network == self._address_range.network:
                    self.paxos.receive(peer, vote)
                else:
                    self.paxos.forget_peer(peer)

    def peers_changed(self, reachable: frozenset[PeerName]) -> None:
        """Update the set of reachable remote peers."""
        self._reachable_peers = reachable
        self.paxos.peers_changed(reachable)

    def find_ring(self, ring_id: bytes) -> InitialAllocation | None:
        """Return the initial allocation of this ring, if a peer has published it and it is for the local range."""
        rings = (initial for initial in self._remote_initial_allocations() if initial.ring_id == ring_id)
        return next(filter(self._matches_local_range, rings), None)

    def has_other_member(self, ring_id: bytes) -> bool:
        """Return whether another peer, reachable or not, is known to run this ring."""
        return any(peer != self._local_peer and hint.ring_id == ring_id for peer, hint in self.free_space_hints.items())

    # --- without a ring ------------------------------------------------------------------------------------------

    def find_or_create_ring(self, is_needed: bool, is_synced: bool, now: float) -> InitialAllocation | None:
        """Find an existing IPAM ring, or vote on a new one; store and return its initial allocation once known.

        `is_needed` means that local requests are waiting for a ring. `is_synced` means that the startup sync is over,
        so an existing ring would have been discovered.
        """
        is_observer_waiting = any(peer in self._reachable_peers for peer in self._observer_ring_requests)
        self.paxos.set_awaiting_ring(is_needed and self.paxos.is_voter, is_observer_waiting, now)
        initial = self._choose_ring(is_synced)
        if initial is None and self._may_vote(is_synced):
            self.paxos.step(now)
            initial = self._choose_ring(is_synced)
        self._publish_vote(is_over=initial is not None)
        is_waiting = is_needed and isinstance(self.mode, ObserverMode) and initial is None
        self._outbox.publish(
            self._key_codec.observer, encode_observer_request(self._address_range.network) if is_waiting else None
        )
        if initial is not None:
            self._outbox.persist(self._row_codec.put_initial_allocation(initial))
        return initial

    def deadline(self, is_synced: bool) -> float:
        """Return the time at which `find_or_create_ring` must next be called."""
        return self.paxos.deadline() if self._may_vote(is_synced) else inf

    def _publish_vote(self, *, is_over: bool) -> None:
        """Persist and gossip this peer's Paxos vote. Withdraw the vote once the ring exists."""
        if is_over or not self.paxos.is_voter:
            self._outbox.publish(self._key_codec.vote, None)
            return
        promise = replace(self.paxos.vote, is_awaiting_ring=False)
        if promise != self._last_stored_vote:
            self._outbox.persist([self._row_codec.put_vote(promise)])
            self._last_stored_vote = promise
        self._outbox.publish(self._key_codec.vote, encode_vote(self._address_range.network, self.paxos.vote))

    def _choose_ring(self, is_synced: bool) -> InitialAllocation | None:
        """Return the initial allocation of the ring to join, or None if there is no ring yet."""
        if isinstance(self.mode, SeedMode):
            return InitialAllocation.divide_among(self._address_range.network, self.mode.names)
        local = {
            initial.ring_id: initial
            for initial in self._remote_initial_allocations()
            if self._matches_local_range(initial)
        }
        live = self._reachable_ring_ids()
        if live:
            return max((local[ring] for ring in live if ring in local), key=self.ring_precedence, default=None)
        decision = self.paxos.chosen_initial_peers()
        if decision is not None:
            return InitialAllocation.divide_among(self._address_range.network, decision)
        return max(local.values(), key=self.ring_precedence, default=None) if is_synced else None

    def _may_vote(self, is_synced: bool) -> bool:
        """Return whether this peer may take part in the Paxos election that creates the IPAM ring."""
        if self.has_known_ring():
            return False
        return is_synced or len(self.paxos.voters()) > 1

    def has_known_ring(self) -> bool:
        """Return whether any peer, reachable or not, is known to have a ring for the configured range."""
        return bool(self._reachable_ring_ids()) or any(
            map(self._matches_local_range, self._remote_initial_allocations())
        )

    # --- with a ring ---------------------------------------------------------------------------------------------

    def should_publish_initial_allocation(
        self, local: InitialAllocation, *, is_published: bool, in_holdoff: bool
    ) -> bool:
        """Return whether this peer is responsible for gossiping the ring's initial allocation.

        The first `SEED_COPIES` peers, sorted by name, publish the allocation immediately. Any other peer waits for a
        hold-off timer, and then publishes the allocation only if fewer than `SEED_COPIES` peers have published it.
        """
        copies = sum(
            peer < self._local_peer and other.ring_id == local.ring_id
            for peer, other in self._initial_allocations_by_peer.items()
        )
        if copies >= SEED_COPIES:
            return False
        lower_peers = sum(peer < self._local_peer and peer in self._reachable_peers for peer in local.peers)
        return is_published or not in_holdoff or (lower_peers < SEED_COPIES and self._local_peer in local.peers)

    def ring_precedence(
        self, ring: InitialAllocation, *, is_local: bool = False
    ) -> tuple[int, bool, tuple[int, bytes]]:
        """Return a ring's precedence. If rings compete, only the ring with the highest precedence may allocate.

        The ring with more reachable members wins, so that one misconfigured host cannot stop allocation in a whole
        network. In a tie, a ring loses if one of its members yields (`publish_ring_tiebreak`).
        All connected peers compute the same result.
        """
        members = self.reachable_peers_in_ring(ring.ring_id)
        is_yielding = not self._peers_yielding_tiebreak.isdisjoint(members) or (
            is_local and self._should_yield_tiebreak(ring)
        )
        return len(members) + is_local, not is_yielding, ring.tie_break_key

    def publish_ring_tiebreak(self, local: InitialAllocation) -> None:
        """Gossip whether this peer yields to a competing IPAM ring. Peers use this flag to break a tie.

        A peer yields if the competing ring predates its own. If neither ring predates the other, a peer yields if it is
        configured to connect to a member of the competing ring.
        """
        self._outbox.publish(self._key_codec.joining, JOINING if self._should_yield_tiebreak(local) else None)

    def is_ring_presumed_older(
        self, ring: InitialAllocation, other: InitialAllocation, local: InitialAllocation
    ) -> bool:
        """Return whether `ring` has outlived one of its initial peers and `other` has not. `local` is this peer's ring.

        That is the case after a first host has lost its state file, and has created `other` under a new peer name.
        """
        return self._has_ring_lost_initial_peer(ring, local) and not self._has_ring_lost_initial_peer(other, local)

    def _has_ring_lost_initial_peer(self, ring: InitialAllocation, local: InitialAllocation) -> bool:
        members = {*self.reachable_peers_in_ring(ring.ring_id), *([self._local_peer] if ring == local else [])}
        return not members.issuperset(ring.peers)

    def _should_yield_tiebreak(self, local: InitialAllocation) -> bool:
        others = self._reachable_ring_ids() - {local.ring_id}
        competing = [ring for ring in self._remote_initial_allocations() if ring.ring_id in others]
        if any(self.is_ring_presumed_older(ring, local, local) for ring in competing):
            return True
        if any(self.is_ring_presumed_older(local, ring, local) for ring in competing):
            return False
        return any(
            self.free_space_hints[peer].ring_id != local.ring_id
            for peer in self.configured_peers & self._reachable_peers
            if peer in self.free_space_hints
        )

    def competing_ring(self, local: InitialAllocation) -> tuple[PeerName, InitialAllocation] | None:
        """Return a reachable member of the competing ring with the highest precedence, and that ring."""
        others = self._reachable_ring_ids() - {local.ring_id}
        known = {
            initial.ring_id: initial for initial in self._remote_initial_allocations() if initial.ring_id in others
        }
        ring = max(known.values(), key=self.ring_precedence, default=None)
        return None if ring is None else (self.reachable_peers_in_ring(ring.ring_id)[-1], ring)

    def reachable_peers_in_ring(self, ring_id: bytes) -> list[PeerName]:
        """Return the reachable peers that are known to run this ring, sorted."""
        return sorted(
            peer
            for peer, hint in self.free_space_hints.items()
            if peer in self._reachable_peers and hint.ring_id == ring_id
        )

    def peer_with_mismatched_range(self) -> tuple[PeerName, IPNetwork] | None:
        """Return a reachable peer with a different `--ipalloc-range`, and that range."""
        ranges = dict(self._mismatched_ranges)
        known = {initial.ring_id: initial for initial in self._remote_initial_allocations()}
        for peer, hint in self.free_space_hints.items():
            if hint.ring_id in known and not self._matches_local_range(known[hint.ring_id]):
                ranges[peer] = known[hint.ring_id].network
        return min(((peer, network) for peer, network in ranges.items() if peer in self._reachable_peers), default=None)

    def _remote_initial_allocations(self) -> Iterable[InitialAllocation]:
        return self._initial_allocations_by_peer.values()

    def _reachable_ring_ids(self) -> set[bytes]:
        return {hint.ring_id for peer, hint in self.free_space_hints.items() if peer in self._reachable_peers}

    def _matches_local_range(self, initial: InitialAllocation) -> bool:
        return initial.network == self._address_range.network

    def _record_range_mismatch(self, peer: PeerName, network: IPNetwork | None) -> None:
        is_other = network is not None and network != self._address_range.network
        _set_or_remove(self._mismatched_ranges, peer, network if is_other else None)


def _set_or_remove[V](table: dict[PeerName, V], peer: PeerName, value: V | None) -> None:
    if value is None:
        table.pop(peer, None)
    else:
        table[peer] = value
