"""All limits, intervals and sizes of the mesh, each with its unit and its reason.

Limits on data received from other peers are enforced in `messages`, `gossip.channel` and `gossip.replication`.
"""

from weave.ticks import ALIGNMENT_S, TICK_S

# --- liveness ---------------------------------------------------------------------------------------------------
KEEPALIVE_IDLE_S = 3
KEEPALIVE_INTERVAL_S = 1
"""TCP keep-alive: the kernel sends the first probe after 3 s without data, then one each second. Five may be lost."""
ONE_SIDED_IDLE_S = 4
"""Between clusters, the end that dialled sends the first probe after 4 s without data. Four may be lost."""
ONE_SIDED_OVERDUE_S = 5.0
"""One-sided keep-alive: the end that accepted sends its own probes after this long without a TCP segment."""
ONE_SIDED_POLL_S = 1.0
"""One-sided keep-alive: the interval at which the end that accepted reads the number of received TCP segments."""
HOST_DEAD_AFTER_S = 8.0
"""A connection is closed when the remote kernel has not responded for this long; all peers learn of it within 10 s."""
HEARTBEAT_INTERVAL_S = TICK_S
"""The time between two rounds of heartbeats. Each heartbeat has about 100 bytes: the channels' root hashes."""
HEARTBEATS_PER_ROUND = 3
"""The minimum number of neighbours per heartbeat round; usually enough to find any missing gossip entries."""
HEARTBEAT_ROUNDS = 10
"""Each neighbour gets a heartbeat within this many rounds; with many neighbours, the rounds are larger."""
IDLE_HEARTBEAT_INTERVAL_S = ALIGNMENT_S
"""The interval of heartbeats to neighbours that are in sync. It is half of `DEAD_AFTER_S`."""
FEW_CONNECTIONS = 2 * HEARTBEATS_PER_ROUND
"""Up to this number of connections, each LAN connection gets a heartbeat within `HOST_DEAD_AFTER_S` even if it is in
sync. That keeps a lossy connection up better than TCP keep-alive, and a small mesh has few other routes."""
REACH_HEARTBEAT_DELAY_S = 0.5
"""The delay of the next heartbeat round after a change of peer reachability, which changes the root hashes."""
REWIRED_HEARTBEAT_DELAY_S = 1.0
"""The delay of the next heartbeat round after a link change, during which gossip may have missed peers."""
DEAD_AFTER_S = 60.0
"""A connection without any message for this long is closed even if the remote kernel responds, because the remote
router hangs. Each connection carries a heartbeat every 30 s.
"""
ABANDONED_AFTER_S = 2.0
"""The idle timeout of a connection whose peer has opened a newer connection and uses only that one."""
STALL_GRACE_S = 1.0
"""If `tick` is overdue by more than this, this process was suspended, and no connection is closed for being idle."""
SUSPENDED_S = 4.0
"""If `tick` is overdue by more than this, other peers may have declared this peer dead and taken over its addresses.
They do so after `HOST_DEAD_AFTER_S` at the earliest, and a tick is due every `HEARTBEAT_INTERVAL_S`.
"""

# --- pushing changes --------------------------------------------------------------------------------------------
FLUSH_DELAY_S = 0.02
"""The batching delay before gossip entries are forwarded. Over six hops this adds an eighth of a second."""
LINKS_DELAY_S = 0.05
"""The debounce delay before changes of the local links are published."""
LINKS_INTERVAL_S = 0.5
"""The minimum interval between two publications of the local links. When many peers start, each handshake changes the
links.
"""
GRAPH_INTERVAL_S = 0.2
"""The minimum interval between two computations of the graph, which take milliseconds with a thousand peers."""
FULL_INTERVAL_PEERS = 20
"""With fewer known peers, both intervals above shrink in proportion. A small mesh has few changes to batch, and a
starting router is unreachable until its links are in the graph.
"""
CONVERGENCE_S = 1.0
"""For this long after a change of the graph, peers may compute different broadcast trees."""
CONVERGENCE_FANOUT = 2
"""The number of random neighbours that also get the entries during `CONVERGENCE_S`. They reach the few peers that
differing trees miss, which would otherwise wait seconds for anti-entropy.
"""
MASS_CHANGE_PEERS = 8
"""When the links of more peers than this change at once, the trees differ too much to be useful."""
EPIDEMIC_FANOUT = 4
"""The number of random neighbours that get an entry during a mass change. That reaches 98% of the peers (1 - r =
exp(-4r)); anti-entropy reaches the rest.
"""
MAX_EDGES_CARRIED_OVER = 8
"""If more edges than this change at once, recomputing all broadcast trees is cheaper than an incremental update."""
MAX_DELTA_BYTES = 60 * 1024
"""The maximum size of a delta. A slow link (10 kB/s) carries that much before the connection times out."""
MERGE_BATCH_SIZE = 32
"""The number of received entries that are merged before yielding to other tasks: their signatures take 5 ms."""
MAX_DELTAS_PER_FLUSH = 8
"""The maximum number of deltas per flush and connection, so that the connection can report congestion in time."""
MAX_UNICASTS_HELD = 256
"""The maximum number of unicast messages queued for a congested connection; further ones are dropped and counted."""
MAX_HOPS = 32
"""The hop limit of unicast messages, against routing loops; the diameter of a mesh of 1,000 peers is 4."""

# --- anti-entropy -----------------------------------------------------------------------------------------------
DIGEST_BUCKETS = 64
"""The number of hash buckets in an anti-entropy digest (0.5 kB). With 1,000 owners, each bucket covers 16 owners."""
PLAIN_SUMMARY_OWNERS = 32
"""With at most this many owners, anti-entropy skips the digest and sends all owner summaries, which are no larger."""
QUIET_BEFORE_EXCHANGE_S = 0.4
"""Anti-entropy waits until a channel has received no entries for this long, because root hashes differ until then."""
EXCHANGE_DEFERRED_S = 6.0
"""If a channel never becomes quiet, an exchange starts when all remote roots have differed for this long: two rounds of
heartbeats, during which entries in flight arrive.
"""
MAX_EXCHANGES = 2
"""The maximum number of concurrent outbound anti-entropy exchanges per channel; more would fetch duplicates."""
MAX_EXCHANGES_ANSWERED = 4
"""The maximum number of concurrent inbound anti-entropy exchanges per channel; ignored peers retry."""
EXCHANGE_TIMEOUT_S = 4.0
"""An anti-entropy exchange without progress for this long is abandoned, because its link may be slow or broken."""
MAX_EXCHANGE_ROUNDS = 4
"""The maximum number of consecutive exchanges on one connection; the next one waits for a heartbeat."""
EXCHANGE_BACKOFF_S = 3.0
"""The initial backoff after an exchange without new entries; it doubles, so a rejected entry costs little traffic."""
EXCHANGE_BACKOFF_MAX_S = 60.0
"""The maximum backoff between anti-entropy exchanges."""

# --- the life cycle of peers ------------------------------------------------------------------------------------
FORGET_AFTER_S = 1800.0
"""An unreachable peer is forgotten after this time, which was also the lifetime of tombstones in Weave Net."""
FORGET_RETIRED_AFTER_S = 30.0
"""A peer that ran `weave reset` is forgotten after this time, in which anti-entropy spreads its last entries."""
DEPARTURE_REVIEW_DELAY_S = 2.0
"""The debounce delay before departed peers are determined again. Root hashes may differ for this long."""
MAX_DEPARTED = 1024
"""The maximum number of departed peers whose entries are retained, and of those that left tombstones of configuration.
Together they fill a quarter of `MAX_OWNERS`.
"""
MAX_REMOVED = 256
"""How many of its latest `weave rmpeer` commands a router publishes: 2 kB in its peer record."""
FORGET_CHECK_S = 60.0
"""The time between two checks for peers to forget."""
FLOOR_DELAY_S = 5.0
"""The entries of previous router processes are removed this long after the start, or later if the router needs more
time to publish its own. Entries that are published again before then stay without interruption.
"""
REASSERT_INTERVAL_S = 5.0
"""The initial backoff between two overwrites of foreign entries under the local key; it doubles each time, to limit the
traffic between two clones.
"""
REASSERT_INTERVAL_MAX_S = 300.0
"""The maximum backoff between overwrites of foreign entries."""
CLONE_WARNING_S = 3600.0
"""How long a clone is reported after it was last detected."""
CLONE_DIAL_INTERVAL_S = 15.0
"""The interval at which a clone of this peer is dialled to check that it is still running."""
CLONE_DIAL_MIN_INTERVAL_S = 1.0
"""The minimum interval between dials of a clone, however often other peers report it."""
CLONE_SUSPECTED_S = 30.0
"""How long the addresses of a suspected clone are dialled, because the clone may still be starting."""
CLONE_TIMEOUT_S = 60.0
"""A clone counts as stopped after this long without evidence: four dials."""
CLONE_WITNESSED_S = 150.0
"""The liveness timeout of a clone that only other peers have seen. The clone dials them at least once a minute."""
CLONE_HIDDEN_S = 660.0
"""The timeout of a clone that no peer has seen directly. The only evidence is that it overwrites the local entries,
which takes up to twice `REASSERT_INTERVAL_MAX_S`.
"""
DISCOVERY_INTERVAL_S = 1.0
"""The minimum interval between two updates of the planner with the addresses in the topology."""
MIN_TOMBSTONES = 64
"""Tombstones are compacted (the owner raises its version floor) when they outnumber both this limit and the
owner's live entries. The amortized cost of a change is therefore O(1)."""

# --- limits on the data of other peers --------------------------------------------------------------------------
MAX_OWNERS = 8192
"""The maximum number of identities and owners: four times the largest tested mesh."""
MAX_CONNECTIONS_OF_PEER = 8
"""The maximum number of connections to one process. Two peers that dial several addresses briefly have a few."""
MAX_ENTRIES_PER_OWNER = 16384
"""The maximum number of entries per owner and channel: enough for 4,000 containers with four names each."""
MAX_BYTES_PER_OWNER = 8 << 20
"""The maximum total size of an owner's entries in a channel: twice what 4,000 containers need."""
MAX_KEY_BYTES = 600
"""The maximum size of a key: enough for a DNS name, a container and an address."""
MAX_VALUE_BYTES = 32 * 1024
"""The maximum size of a value: enough for the links of 500 neighbours with addresses, or `MAX_LINKS` without."""
MAX_IDENTITY_BYTES = 512
"""The maximum size of an encoded identity; current identities have 128 bytes."""
MAX_SIGNATURE_BYTES = 128
"""The maximum size of a signature; Ed25519 signatures have 64 bytes."""
MAX_CHANNEL_CHARS = 32
"""The maximum length of a channel's name."""
MAX_CHANNELS = 32
"""The maximum number of channels in a heartbeat; unknown channels are skipped."""
MAX_GROUPS = 4096
"""The maximum number of owners in one delta."""
MAX_ENTRIES_PER_DELTA = 8192
"""The maximum number of entries of one owner in one delta; the size of a message limits them further."""
MAX_PAYLOAD_BYTES = 64 * 1024
"""The maximum size of a unicast payload."""
MAX_KIND_CHARS = 32
"""The maximum length of the kind of a unicast message."""
MAX_REASON_CHARS = 200
"""The maximum length of the reason in a `Disconnect` message."""
MAX_LINKS = 2500
"""The maximum number of links of one peer: enough for a hub to which all peers of a large mesh connect."""
MAX_ADDRESSES = 32
"""The maximum number of underlay addresses, or trusted subnets, of one peer."""
