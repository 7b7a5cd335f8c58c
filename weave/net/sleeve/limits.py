"""The limits, intervals and sizes of the sleeve."""

# --- keys -------------------------------------------------------------------------------------------------------
REKEY_AFTER_S = 120.0
"""The age at which the initiator rekeys. It bounds what a stolen memory image can decrypt."""
REKEY_GRACE_S = 30.0
"""The responder's additional rekey delay, so that the two peers do not rekey at the same time."""
REJECT_AFTER_S = 300.0
"""Age at which a session is no longer used, even without a successor."""
REKEY_AFTER_BATCHES = 1 << 22
"""The limit of 64 KiB units per key: 2^34 AES-GCM blocks, an attack probability below 2^-57 (RFC 8446, section 5.5)."""
REPLAY_WINDOW = 2048
"""The size of the anti-replay window, in counters."""

# --- handshakes -------------------------------------------------------------------------------------------------
HANDSHAKE_RETRY_S = 0.25
"""Delay before the first retry. A local network answers within a millisecond."""
HANDSHAKE_ROUND_TRIPS = 2.0
"""The minimum delay between two attempts, in measured round trips, so that a response in flight can arrive."""
HANDSHAKE_RETRY_MAX_S = 4.0
HANDSHAKE_JITTER = 0.2
MAX_INITIATIONS = 4
"""The number of pending handshakes per peer, so that a slow response still finds its initiation."""
ATTEMPTS_PER_KEY = 2
"""Handshake attempts before the next accepted password is tried. A waking link alternates between two sets of paths."""
MAX_CANDIDATES = 6
"""Addresses of one peer that are tried at a time."""
MAX_HINTS = 2
HANDSHAKES_PER_S = 100.0
"""Rate at which initiations are answered without a cookie; each costs 0.3 ms."""
HANDSHAKES_BURST = 200.0
HANDSHAKES_HARD_PER_S = 400.0
"""The rate limit for handshake initiations with a cookie. A cookie only proves that the source is not spoofed."""
COOKIE_LIFE_S = 60.0
SEEN_INITIATIONS = 1024
"""The number of cached initiations; a replayed initiation costs no key exchange."""
LOCATE_INTERVAL_S = 5.0
"""How often other peers are queried for the address of a peer that does not respond."""
RELOCATE_INTERVAL_S = 20.0
"""How often a relay is queried for the address of a relayed peer, whose NAT mapping or public IP may have changed."""
MAX_LOCATE_PEERS = 3

RELAY_AFTER_ATTEMPTS = 3
"""The number of failed handshakes after which further handshakes are also sent through relays."""
MAX_RELAYS = 2
"""The maximum number of relays tried at a time for one peer."""

# --- liveness ---------------------------------------------------------------------------------------------------
PROBE_BUSY_S = 2.0
"""The probe interval for a peer with traffic or with recent loss."""
PROBE_IDLE_S = 20.0
"""The probe interval for an idle peer; NAT mappings expire after 30 s."""
PROBE_UNANSWERED_S = 0.3
"""The probe interval while the peer has not responded to the frames sent to it."""
UNANSWERED_AFTER_S = 0.7
PROBES_LOST = 3
"""Lost probes in a row after which the path counts as broken and all known addresses are tried."""
BUSY_FOR_S = 5.0
LOSS_WEIGHT = 0.05
LOSS_WATCHED = 0.01
"""Above this loss rate, probes are sent often, so that the estimate quickly follows a recovering path."""
RTT_WEIGHT = 0.125
"""The weight of a new RTT sample, as in TCP (RFC 6298)."""

# --- idle links -------------------------------------------------------------------------------------------------
IDLE_AFTER_S = 60.0
"""An on-demand link becomes idle after this long without frames. Waking costs as much as a minute of probes."""
WAKE_ATTEMPTS = 4
"""The number of handshakes (about 4 s) for which a waking link queues frames. After that, the link counts as down."""
WAKE_QUEUE_BATCHES = 64
"""The maximum number of frame batches that are queued for one waking link."""
WAKE_QUEUE_BYTES = 8 << 20
"""The maximum size of the queues of all waking links together; a broadcast wakes every link."""

# --- path selection----------------------------------------------------------------------------------------------
TRIAL_BUSY_S = 2.0
"""Interval at which the direct and the relayed path are compared while frames are exchanged."""
TRIAL_IDLE_S = 5.0
"""The comparison interval for an idle peer that is reached through a relay."""
TRIAL_URGENT_S = 0.25
"""The comparison interval while a path switch may be imminent."""
MAX_URGENT = 16
"""The maximum number of peers that are measured at the fast interval: 128 small datagrams a second at most."""
TRIAL_TIMEOUT_S = 1.5
"""The timeout of a trial (path-quality probe)."""
TRIALS_KEPT = 40
"""The number of recent trials kept for each path; 10 s at the fast interval."""
TRIALS_FEW = 3
"""The number of recent trials that must be answered before the fast interval is used."""
TRIALS_ENOUGH = 8
"""The number of trials needed to estimate loss. If half of them are lost, another relay is tried."""
RELAY_RETRY_S = 10.0
"""The delay before measuring again after a relay proved unusable."""
LARGEST_PAIR = 0x7FFF_FFFF
LEAVE_LOST = 8
"""The number of lost trials at which a peer leaves the direct path: 20% of round trips, or 11% of datagrams."""
LEAVE_LOST_TIMES = 2
"""How much the loss threshold for a path switch rises for each probe lost only on the relayed path."""
TRIALS_SPAN = 10
LEAVE_SPANS = 3
"""Losses must occur in 3 of the last spans of 10 trials: one short outage does not change the path."""
LEAVE_RTT_TIMES = 2.0
LEAVE_RTT_S = 0.005
"""Traffic also switches to the relay if the direct RTT exceeds twice the relayed RTT plus 5 ms."""
RETURN_TRIALS = 40
"""The number of trials needed to return to a direct path that was left because of its quality."""
FOUND_TRIALS = 12
"""The number of trials needed to return to a direct path that did not respond at all."""
RETURN_LOST = 1
"""Additional losses tolerated on the direct path when returning to it: they may be chance."""
RETURN_RTT_TIMES = 1.5
RETURN_RTT_S = 0.003
HOLDDOWN_S = 10.0
HOLDDOWN_MAX_S = 600.0
"""The hold-down time before failing back to the direct path. Doubles if the path fails again soon after failback."""
STEADY_S = 600.0
"""The hold-down time is reset after the direct path has been in use for this long."""

# --- sizes ------------------------------------------------------------------------------------------------------
SIZES = (548, 1232, 1372, 1392, 1432, 1452, 1472, 8972)
"""UDP payload sizes to probe: the minimum of IPv4 and of IPv6, common tunnel MTUs, Ethernet, and jumbo frames."""
FIRST_SIZE = 1232
SIZE_REPEAT_S = 0.5
"""Delay before sizes are probed a second time, in case the first probes were lost by chance."""
SIZE_RETRY_S = 60.0
"""Interval at which larger sizes are probed again."""
SIZE_RETRY_UNUSED_S = 600.0
"""The interval of all padded probes on a link that sends no large datagrams. They would be most of its traffic."""
SIZE_PROBES_LOST = 3
MAX_FRAGMENTS = 160
"""The maximum number of fragments per frame batch: 64 KiB in datagrams of the smallest size."""
MAX_BATCH = 66_000
"""The maximum size of an encrypted frame batch: the largest frame of the kernel, its record header, and the tag."""
AGGREGATE = 16_000
"""The size in bytes at which a batch of small frames is sent. A larger batch would add latency and save little."""

# --- buffer limits for loss and spoofed data --------------------------------------------------------------------
MAX_PARTIAL = 128
"""Incomplete frame batches kept for one session; the oldest is dropped first."""
MAX_PARTIAL_BYTES = 6 << 20
MAX_AHEAD = 4096
"""How far above the highest authenticated counter a fragment may be: the longest burst that fits a socket buffer."""
MAX_MISSING = 512
"""The maximum number of missing frame batches per session to request again; a longer gap counts as an outage."""
NACKS = 3
"""The maximum number of retransmission requests for one frame batch."""
NACK_DELAY_S = 0.001
"""Delay before a gap is treated as loss and not as reordering."""
NACK_TAIL_S = 0.006
"""Delay before the newest frame batch is requested when it is incomplete and nothing newer arrives."""
NACK_TIMEOUT_S = 1.5
MAX_NACK_ITEMS = 48
"""The maximum number of frame batches in one retransmission request (NACK)."""
MAX_NACK_BYTES = 432
"""The maximum size of a NACK's list (9-29 bytes per batch). Must fit the smallest datagram with a relay header."""
HOLD_S = 0.004
"""The reorder buffer's timeout, in addition to 1.5 RTT: long enough for one retransmission."""
HOLD_MAX_S = 0.1
HOLD_BYTES = 2 << 20
RELEASE_SPEEDUP = 1.5
"""Held frame batches leave this much faster than they arrived, so that the buffer drains under constant traffic."""
RELEASE_QUANTUM_S = 0.002
"""Held frame batches that are due within this time leave together. The loop's timer has a resolution of 1 ms."""
RESEND_SMALL = 2048
"""Single-datagram frame batches kept for retransmission: 3 MiB."""
RESEND_RING = 128
"""Larger frame batches kept for retransmission: 8 MiB, or 60 ms at 1 Gb/s."""

# --- repair limits ----------------------------------------------------------------------------------------------
REPAIR_SHARE = 0.02
"""The share of a peer's datagrams that may be requested again. Random loss is rarely higher; a policer's loss is."""
REPAIRS_PER_S = 2.0
"""Additional repairs for sparse traffic, such as a shell or DNS, which cannot congest a path."""
REPAIR_BURST = 16.0
"""The number of datagrams that may be requested in a row. At high rates, one read finds several losses."""
DELAY_PROBE_INTERVAL_S = 0.02
"""The minimum interval between two delay probes. One queue overflow usually drops several datagrams."""
QUEUE_DELAY_SHARE = 0.25
"""A loss counts as congestion if the RTT exceeds the path's minimum by this share, within the next two limits."""
QUEUE_DELAY_MIN_S = 0.006
"""A busy host adds this much delay without any queue in the network."""
QUEUE_DELAY_MAX_S = 0.015
"""On a long path, a full queue may be short relative to the RTT."""
HIGH_DELAYS_TO_STOP = 2
"""The number of delay probes in a row with a queue after which repairs stop. One may be jitter, or a busy host."""
LOW_DELAYS_TO_RESUME = 3
"""The number of delay probes in a row without a queue after which repairs resume. The queue drains after a loss."""
MIN_RTT_WINDOW_S = 600.0
"""The minimum RTT covers one to two windows of this length, so that it follows a route change."""
CONGESTION_HOLD_S = 60.0
"""No window ends this soon after a raised RTT. TCP overflows a queue more often than that."""

# --- control socket ---------------------------------------------------------------------------------------------
ORPHAN_S = 1800.0
"""How long the sleeve runs without a router. The mesh retains an unreachable peer equally long."""
KEYLESS_S = 60.0
"""How long a new sleeve waits for a router. It cannot do anything without keys."""
STATUS_INTERVAL_S = 1.0
MAX_PEERS = 4096
MAX_MACS = 1 << 17

# --- the loop ---------------------------------------------------------------------------------------------------
SOCKET_BUFFER = 8 << 20
"""The socket buffer size in each direction; covers the milliseconds during which the process is not scheduled."""
MAX_SEGMENTS = 63
"""Segments in one call that every kernel with UDP segmentation accepts. The limit is 64, but kernels of 2021 and
earlier count the headers of IP and UDP, too."""
MAX_DATAGRAM = 65_507
BURST = 16
"""The number of frame batches handled in one direction before the other direction is served."""
SPILLS = 16
"""The receive batch size while GRO may coalesce datagrams unexpectedly. Each coalesced datagram can have 64 KiB."""
LAYOUT_MISSES = 8
"""The number of consecutive datagrams of a new size after which the receive buffers are rearranged for that size."""
SINGLES = 8
"""After this many single datagrams in a row, the receiver stops expecting the kernel to coalesce them."""
RESTART_S = 0.1
RESTART_MAX_S = 5.0
HELLO_DEADLINE_S = 5.0
"""The timeout for the sleeve's greeting; an interpreter starts in 0.2 s on an idle machine."""
START_DEADLINE_S = 60.0
"""How long a started sleeve may take before it is killed and replaced; a very busy machine is slow."""
QUIT_DEADLINE_S = 2.0
TAP_HEADER = 10
"""Bytes of the virtio header before each frame."""
