"""The limits and intervals of the encrypted links."""

WIREGUARD_PORT_OFFSET = 1
"""The offset of the WireGuard UDP port from the VXLAN port. By default, firewalls need one range: 6783 to 6785."""

OFFER_RETRY_S = 1.0
"""The initial backoff between key offers. An answer takes milliseconds, or longer if a host is busy."""
MAX_OFFER_RETRY_S = 30.0
CONFIRM_RETRY_S = 1.0
CONFIRM_ATTEMPTS = 10
"""After this many unanswered confirmations, the peer has lost the exchange, and a new exchange starts."""
GRACE_S = 10.0
"""The grace period in which old keys still decrypt after both peers have rekeyed."""
REKEY_S = 3600.0
"""Age at which keys are replaced. GCM with 64-bit counters would allow years, but an hour limits what a stolen key can
decrypt.
"""
REKEY_SPREAD = 0.1
"""The jitter of `REKEY_S`, as a fraction, so that a thousand peers do not rekey in the same second."""
MIN_POKE_S = 1.0
"""The minimum interval between exchanges that the peer requests, because a request is not authenticated."""
MAX_MESSAGE_BYTES = 1024
"""The maximum size of a key exchange message; an offer has about 250 bytes."""
MAX_REASON_CHARACTERS = 200
"""The maximum length of the reason that a peer gives for not using IPsec."""

PROVE_INTERVAL_S = 0.5
FAST_INTERVAL_RATIO = 8
"""The fast probe interval is scaled up once the normal probe interval is scaled by more than this factor."""
MAX_DOUBLINGS = 2
"""The maximum number of backoff doublings of the fast probe interval. Probes must still be sent after 5 s."""
PROVE_S = 6.0
"""How long a new tunnel may take to carry its first probe. WireGuard repeats its handshake after 5 s."""
FIRST_RETRY_S = 10.0
MAX_RETRY_S = 120.0
"""The maximum backoff before a failed tunnel is retried. The backoff doubles after each failure."""
STEADY_S = 60.0
"""A tunnel that worked for this long has its backoff reset when it fails; a flapping tunnel does not."""
LOSS_WEIGHT = 1 / 32
"""Weight of one probe in the loss rate, which covers about the last minute."""
OUTAGE_PROBES = 2
"""This many lost probes in a row span more than a second. They are an outage, and leave the loss rate when it ends."""
PROBE_INTERVAL_S = 2.0
"""Interval of probes through a tunnel in use; 100 peers get 50 small packets a second."""
PROBE_SLOT_S = 0.25
"""The time slot for batching probes, so that an idle host wakes up less often. 1,000 peers need 125 probes per slot."""
PROBE_SLACK = 0.05
"""The share of its interval by which a probe may be late. Otherwise it would miss a slot, and be a whole slot early."""
PROBE_BUFFER_BYTES = 1 << 20
"""The receive buffer for probes, as far as the host allows: hosts with synchronised clocks send simultaneously."""
REFUSED_S = 60.0
"""How long to wait before retrying a tunnel that the local kernel rejected."""
ANSWER_S = 1.0
"""The probe timeout: longer than any terrestrial round trip, and short enough to fail over in seconds."""
MAX_ANSWER_S = 8.0
"""The maximum probe timeout for a slow peer. The mesh declares a peer dead after 9 s."""
SLOW_FACTOR = 2.0
SLOW_DECAY = 0.9
"""The probe timeout is twice the slowest recent round trip, which decays by 0.9 with each new sample."""
OVERDUE_S = 10.0
"""How long a late answer still shows that the peer is slow rather than dead."""
STALLED_S = 0.25
"""The timer delay that indicates a stall of the local host; probe replies may then still be queued."""
LOST_PROBES = 4
"""Lost probes in a row after which a tunnel fails. The last three are half a second apart, so this takes about 4 s."""
PROBES_KEPT = 20
MANY_LOST = 7
"""A tunnel also fails if 7 of its latest 20 probes are lost. A fifth of packets is lost then, and TCP hardly works."""
PROBES_STEADY = 12
FEW_LOST = 1
"""After a failure due to loss, at most 1 of 12 probes may be lost before the tunnel is used again."""
LARGE_EVERY = 5
"""Every Nth probe is padded to the maximum packet size."""
IDLE_LARGE_EVERY = 300
"""The same for an idle tunnel: every 10 minutes, as for the sleeve. Large probes would be over half of its traffic."""
IDLE_SENT_BYTES = 4096
"""A tunnel is idle if it sends at most this much in `CHECK_INTERVAL_S`. Its probes and replies take up to 3,000."""
PEER_FRESH_S = 7.0
"""How long the `proven` flag in a peer's probe stays valid."""

KEEPALIVE_S = 25
"""The WireGuard keepalive interval through NAT, whose UDP mappings expire after 30 s. It is off without NAT."""
HANDSHAKE_STALE_S = 180
"""After this time without a handshake a WireGuard session is dead, and its endpoint may be replaced."""
WIREGUARD_OVERHEAD = 80
"""Bytes that WireGuard adds over IPv6: IP 40, UDP 8, header 16, tag 16. Over IPv4 it adds 60."""
ESP_OVERHEAD = 40
"""Bytes that ESP adds in transport mode, at most: header 8, IV 8, padding and trailer 2 to 5, tag 16; rounded up."""
DEBOUNCE_S = 0.02
"""The debounce delay that combines a burst of changes into one update of WireGuard."""
CHECK_INTERVAL_S = 10.0
"""Interval at which the kernel's state is checked."""
MAX_SPI = (1 << 32) - 1
MIN_SPI = 1 << 8
"""Lower SPIs are reserved (RFC 4303, section 2.1)."""
ADOPTED_S = 15.0
"""How long an adopted tunnel is used while keys are exchanged and probes answered, so that a router restart does not
interrupt traffic. The peer waits equally long for the first answer.
"""
KEPT_S = 1800.0
"""How long an unknown peer's tunnel is kept after a router restart; the mesh keeps an unreachable peer equally long."""
VXLAN_OVERHEAD = {4: 50, 6: 70}
"""Bytes that VXLAN adds to a container's packet, by address family of the underlay."""
