"""All limits and intervals of IPAM, each with its unit and rationale."""

# --- space ------------------------------------------------------------------------------------------------------
FREED_HOLD_S = 30.0
"""A released address is not reused for this long, so that its neighbour cache and conntrack entries can expire."""
TAKEOVER_HOLD_S = 10.0
"""Space that was taken over is quarantined this long, so that a concurrent takeover by another peer is detected first.
Anti-entropy takes about 3 s.
"""
SUSPECT_HOLD_S = 30.0
"""Local addresses that other peers report as in use are not allocated for this long. By then gossip has delivered their
endpoints, or a clone has been detected.
"""
CLONE_SUSPECT_HOLD_S = 1800.0
"""How long addresses that a clone may use stay blocked: as long as an unreachable peer's endpoints are retained."""
RETURN_HOLD_S = 60.0
"""A peer that returns after a takeover has this long to reclaim the addresses of its containers."""
SERVICE_IP_OFFSET = 128
"""Service IPs skip this many addresses of a subnet, but at most a quarter. A service outlives the first host, and a
rebuilt first host assigns the first addresses again before it is dialled.
"""
DYNAMIC_POOL_SIXTEENTHS = ((2, 10), (1, 15))
"""The parts of an isolated subnet that dynamic IPs fill first, because Compose files put static IPs at both ends.

In a /24, these are .32 to .159, and then .16 to .239. The first part ends below the service IPs of earlier releases.
"""
MIN_SUBNET_ADDRESSES = 4
"""The smallest subnet for allocations: network address, broadcast address and two hosts."""

# --- after a start ----------------------------------------------------------------------------------------------
SYNC_GRACE_S = 5.0
"""A restarted peer continues with its stored view if no peer responds for this long. Reachable peers respond within 1
s.
"""
START_SETTLE_S = 0.3
"""A starting peer delays allocation this long, so that gossip can converge. The delay starts with the first sync
request. For the voters of a new ring, it starts during the election, when the last peer became reachable.
"""
JOIN_SETTLE_S = 2.0
"""A solo host that joins a network waits this long for its endpoints and services, before it claims addresses."""
CLONE_DETECTION_S = 2.0
"""A clone (another machine with this peer's key) is detected within this time after its entries arrive."""
SUSPENDED_S = 4.0
"""If `tick` is overdue by more than this, the process was suspended, and its space may have been taken over."""
STALE_SYNC_TIMEOUT_S = 60.0
"""The sync timeout when the local view is probably stale: after a system suspend, or with a copied state file. It is
long because a laptop needs time to reconnect.
"""
SYNC_INTERVAL_S = 0.2
"""The interval between sync requests. In a new network, the queried peer may not have the ring yet."""
HINT_INTERVAL_S = 2.0
"""The minimum interval between two updates of the approximate free address count that this peer publishes."""

# --- requesting space -------------------------------------------------------------------------------------------
SPACE_REQUEST_TIMEOUT_S = 1.0
"""If an owner does not answer a space request within this time, the next owner is tried. A relayed round trip takes a
tenth of this time.
"""
SPACE_BACKOFF_S = 2.0
"""The initial backoff after all owners have denied a space request; it doubles with each round."""
SPACE_BACKOFF_MAX_S = 15.0
"""The maximum backoff between rounds of space requests. It is reset when an owner may have free space again."""
MAX_PENDING = 4096
"""The maximum number of pending requests; further requests are rejected, and their callers retry."""
MAX_RECLAIM = 1024
"""The maximum number of addresses in one reclaim request of a peer that returns after a takeover."""
MAX_CONCURRENT_RECLAIMS = 8
"""The maximum number of concurrent reclaim requests."""
MAX_CACHED_GRANTS = 256
"""The maximum number of cached space grants; a retransmitted space request gets the same grant again."""
MAX_TRACKED_REQUESTS = 64
"""The maximum number of past space requests for which a late grant is still accepted."""
MAX_WRITTEN = 12000
"""With more ranges than this in the ring, blocks are no longer split. The mesh accepts 16,384 entries of one owner."""

# --- takeover and handover --------------------------------------------------------------------------------------
TAKEOVER_BUMP = 100
"""The version increment of a range at a takeover; large enough to supersede unseen changes by the dead owner."""
VIEW_RESEND_S = 0.4
"""The interval at which unanswered requests for a peer's view of the ring are retransmitted."""
VIEW_TIMEOUT_S = 2.0
"""How long a takeover waits for all reachable peers to send their views of the ring."""
SUCCESSOR_CANDIDATES = 8
"""The number of candidate successors that a leaving peer queries."""
SUCCESSOR_CHOICE_S = 1.0
"""How long a leaving peer waits for the candidates to respond."""
HANDOVER_TIMEOUT_S = 3.0
"""How long a leaving peer waits until its successor has published the ranges."""
HANDOVER_RESEND_S = 0.5
"""The interval at which the handover message is retransmitted."""

# --- the initial allocation -------------------------------------------------------------------------------------
ELECTION_GRACE_S = 1.0
"""How long the initial consensus waits for the remaining peers after reaching quorum, so that each gets a share."""
PROPOSAL_DELAY_S = 1.0
"""The delay before a Paxos proposal, so that the peer with the lowest name proposes first."""
ELECTION_RETRY_S = 1.0
"""The initial backoff before a new ballot if there is no result; it is jittered and doubles each time."""
ELECTION_RETRY_MAX_S = 10.0
"""The maximum backoff between Paxos ballots."""
SEED_COPIES = 3
"""How many peers publish the initial allocation in full."""
SEED_HOLDOFF_S = 5.0
"""How long other peers wait for the peers with the lowest names to publish the initial allocation. Without this
hold-off, every peer would publish a new ring.
"""

# --- limits on the data of other peers --------------------------------------------------------------------------
MAX_VERSION = 1 << 48
"""The maximum accepted version of a range; far above any real number of ownership changes."""
MAX_SEED_PEERS = 2048
"""The maximum number of peers in an initial allocation: 12 kB, and twice the largest tested network."""
MAX_ENTRIES_PER_MESSAGE = 512
"""The maximum number of ranges in one message: 25 kB."""
MAX_INTERVALS = 256
"""The maximum number of in-use intervals in one message; beyond it, nearby intervals are merged."""
MAX_IDENT_CHARS = 255
"""The maximum length of an ident, the name under which an address is allocated; fits CNI's `id/interface`."""
MAX_CONFLICTS_SHOWN = 32
"""The maximum number of conflicts in a report; restoring an old state file may cause thousands."""
