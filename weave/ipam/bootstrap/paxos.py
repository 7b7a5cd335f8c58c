"""Single-decree Paxos over gossip: a new network decides which peers initially share the IPAM range.

Every elector (voting peer) is an acceptor and may also propose. Instead of answering messages, each elector publishes
its state in one gossip entry, which all others see:

    promised  the highest ballot it has seen; it accepts none below (phase 1)
    accepted  the last ballot it accepted, with its value (phase 2)

A proposer promises a new ballot, and the other electors follow. When a quorum has promised the ballot, the proposer
accepts it with a value: that of the highest ballot accepted in the quorum, or else the proposer's own. The other
electors follow again. A ballot that a quorum accepted is the decision. Lost gossip only delays the decision, because an
acceptor's ballots only increase, and the latest state of an acceptor includes its earlier ones.

Safety requires the caller to make a state durable before publishing it. After a state file was restored from a backup,
gossip may return a previous state of this peer. That state is merged into the local state, so that no promise is lost.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING

from weave.ipam import limits
from weave.model.names import PeerName

if TYPE_CHECKING:
    from random import Random


@dataclass(frozen=True, slots=True, order=True)
class Ballot:
    """The number of a proposal; it is unique across all proposers."""

    round: int
    proposer: PeerName


NO_BALLOT = Ballot(0, PeerName(""))
"""The null ballot, which sorts below every real ballot."""


@dataclass(frozen=True, slots=True)
class Vote:
    """The Paxos state of one voting peer: its promised ballot, and its accepted ballot and value."""

    expected_voter_count: int
    """The number of electors that this elector is configured to expect."""
    is_awaiting_ring: bool = False
    """Whether requests on the elector's host are waiting for the ring."""
    promised_ballot: Ballot = NO_BALLOT
    accepted_ballot: Ballot = NO_BALLOT
    accepted_value: tuple[PeerName, ...] = ()
    """The value of the accepted ballot."""


class Paxos:
    """A Paxos proposer and acceptor. A non-voting peer passes 0 as the `expected` voter count, and only learns."""

    def __init__(self, local_peer: PeerName, expected: int, stored: Vote | None, rng: Random) -> None:
        self.vote = replace(stored or Vote(expected), expected_voter_count=expected, is_awaiting_ring=False)
        """The local state, which must be durable before it is published."""
        self.is_voter = expected > 0
        self._local_peer = local_peer
        self._rng = rng
        self._remote_votes: dict[PeerName, Vote] = {}
        self._reachable_peers: frozenset[PeerName] = frozenset()
        self._ballot = NO_BALLOT
        self._next_ballot_at = inf
        self._backoff_s = limits.ELECTION_RETRY_S
        self._awaiting_ring_since = inf
        self._is_observer_awaiting_ring = False

    # --- events --------------------------------------------------------------------------------------------------

    def receive(self, peer: PeerName, vote: Vote) -> None:
        """Process a voter's gossiped Paxos state. The state may be this peer's own, from before a restart."""
        if peer != self._local_peer:
            self._remote_votes[peer] = vote
            return
        local = self.vote
        accepted, value = max(
            (local.accepted_ballot, local.accepted_value), (vote.accepted_ballot, vote.accepted_value)
        )
        self.vote = replace(
            local,
            promised_ballot=max(local.promised_ballot, vote.promised_ballot),
            accepted_ballot=accepted,
            accepted_value=value,
        )

    def forget_peer(self, peer: PeerName) -> None:
        """Forget a peer's Paxos state. A peer withdraws its vote once it knows the outcome of the election."""
        self._remote_votes.pop(peer, None)

    def peers_changed(self, reachable: frozenset[PeerName]) -> None:
        """Update the set of reachable remote peers."""
        self._reachable_peers = reachable

    def set_awaiting_ring(self, is_needed: bool, is_observer_waiting: bool, now: float) -> None:
        """Set whether any request is waiting for the IPAM ring. Paxos ballots start only while a request waits."""
        self._is_observer_awaiting_ring = is_observer_waiting
        if self.vote.is_awaiting_ring != is_needed:
            self.vote = replace(self.vote, is_awaiting_ring=is_needed)
        if not self._is_any_peer_awaiting_ring():
            self._awaiting_ring_since = self._next_ballot_at = inf
        elif self._awaiting_ring_since == inf:
            self._awaiting_ring_since = self._next_ballot_at = now

    def step(self, now: float) -> None:
        """Run the acceptor and proposer steps that are possible; `vote` then contains the new local state."""
        if not self.is_voter:
            return
        self._act_as_acceptor()
        self._start_ballot(now)
        self._propose_value()
        self._act_as_acceptor()

    def deadline(self) -> float:
        """Return the time at which `step` must be called if no event occurs first."""
        return self._next_ballot_at if self.is_voter else inf

    # --- state ---------------------------------------------------------------------------------------------------

    @property
    def quorum(self) -> int:
        """Return the Paxos quorum: a majority of the expected or of the reachable voters, whichever is larger.

        Counting the reachable voters prevents two separate rings if the configured peer count is too low.
        """
        return self.expected_voter_count // 2 + 1

    @property
    def expected_voter_count(self) -> int:
        """Return the expected number of Paxos voters.

        This is the highest count that any voter has configured, or the number of reachable voters if that is higher.
        """
        return max(
            self.vote.expected_voter_count,
            *(vote.expected_voter_count for vote in self._remote_votes.values()),
            len(self.voters()),
        )

    def voters(self) -> list[PeerName]:
        """Return the reachable peers that vote in the Paxos election, sorted."""
        reachable = [peer for peer in self._remote_votes if peer in self._reachable_peers]
        return sorted([*reachable, *([self._local_peer] if self.is_voter else [])])

    def chosen_initial_peers(self) -> tuple[PeerName, ...] | None:
        """Return the peers that Paxos chose to share the IPAM range initially; None if there is no decision yet."""
        counts: dict[Ballot, int] = {}
        values: dict[Ballot, tuple[PeerName, ...]] = {}
        for vote in self._votes().values():
            if vote.accepted_ballot != NO_BALLOT:
                counts[vote.accepted_ballot] = counts.get(vote.accepted_ballot, 0) + 1
                values[vote.accepted_ballot] = vote.accepted_value
        decided = [ballot for ballot, count in counts.items() if count >= self.quorum]
        return values[min(decided)] if decided else None

    # --- acceptor ------------------------------------------------------------------------------------------------

    def _act_as_acceptor(self) -> None:
        """Act as Paxos acceptor: promise the highest published ballot, and accept its value if it has one."""
        for vote in self._remote_votes.values():
            if vote.promised_ballot > self.vote.promised_ballot:
                self.vote = replace(self.vote, promised_ballot=vote.promised_ballot)
        for vote in self._remote_votes.values():
            if vote.accepted_ballot >= self.vote.promised_ballot and vote.accepted_ballot > self.vote.accepted_ballot:
                self.vote = replace(
                    self.vote,
                    promised_ballot=vote.accepted_ballot,
                    accepted_ballot=vote.accepted_ballot,
                    accepted_value=vote.accepted_value,
                )

    # --- proposer ------------------------------------------------------------------------------------------------

    def _is_any_peer_awaiting_ring(self) -> bool:
        return (
            self.vote.is_awaiting_ring
            or self._is_observer_awaiting_ring
            or any(vote.is_awaiting_ring for vote in self._remote_votes.values())
        )

    def _start_ballot(self, now: float) -> None:
        """Start a new Paxos ballot, unless this peer is still backing off or waiting for more voters."""
        if now < self._next_ballot_at:
            return
        wait = self._proposal_delay(now)
        if wait > 0:
            self._next_ballot_at = now + wait
            return
        self._ballot = Ballot(self.vote.promised_ballot.round + 1, self._local_peer)
        self.vote = replace(self.vote, promised_ballot=self._ballot)
        self._next_ballot_at = now + self._backoff_s * (1 + self._rng.random())
        self._backoff_s = min(2 * self._backoff_s, limits.ELECTION_RETRY_MAX_S)

    def _proposal_delay(self, now: float) -> float:
        """Return the delay before this peer proposes, which lets more voters join and avoids duelling proposers."""
        electors = self.voters()
        if len(electors) < self.quorum:
            return limits.ELECTION_RETRY_S  # `reschedule_ballot` is called when further electors appear
        wait_until = self._awaiting_ring_since
        if len(electors) < self.vote.expected_voter_count:
            wait_until += limits.ELECTION_GRACE_S
        if electors[0] != self._local_peer:
            wait_until += limits.PROPOSAL_DELAY_S * (1 + self._rng.random())
        return wait_until - now

    def reschedule_ballot(self, now: float) -> None:
        """Re-evaluate when to start the first ballot, after the set of reachable voters has changed."""
        if self._awaiting_ring_since < inf and self._ballot == NO_BALLOT:
            self._next_ballot_at = min(self._next_ballot_at, now)

    def _propose_value(self) -> None:
        """Propose a value once a quorum has promised the local ballot."""
        local = self.vote
        if self._ballot == NO_BALLOT or local.promised_ballot != self._ballot or local.accepted_ballot == self._ballot:
            return
        promised = [vote for vote in self._votes().values() if vote.promised_ballot == self._ballot]
        if len(promised) < self.quorum:
            return
        last = max(promised, key=lambda vote: vote.accepted_ballot)
        value = last.accepted_value if last.accepted_ballot != NO_BALLOT else tuple(self.voters())
        self.vote = replace(local, accepted_ballot=self._ballot, accepted_value=value)

    def _votes(self) -> Mapping[PeerName, Vote]:
        return {**self._remote_votes, self._local_peer: self.vote} if self.is_voter else self._remote_votes
