"""The timers and limits of the VIP election, each with the reason for its value."""

LEASE_S = 6
"""How long the kernel answers for a VIP after the router's last renewal. A router may stall for 3.5 s."""
RENEWAL_S = 2.0
"""The interval for renewing the lease, and for probing the gateway. One renewal may fail without any effect."""
PROBE_TIMEOUT_S = 0.1
"""The time for the answer to an ARP or NDP probe."""
HEARTBEAT_S = 0.5
"""The interval of the standby's probes. The standby notices a failure at most twice this time later."""
MISSED_PROBES = 4
"""The number of consecutive probes without an answer after which the standby takes over."""
MAX_WITNESSES = 5
WITNESS_TIMEOUT_S = 2.0
"""How long the reply of a witness is awaited. A busy witness delays a failover, but does not prevent it."""
VETO_S = 2.0
"""How long a veto lasts. The standby asks again with each heartbeat, so a busy owner may miss three requests."""
ACQUISITION_GRACE_S = 2.0
"""The time that a new owner gets for its address conflict probes, before its standby may take over."""
FIRST_PROBES = 5
"""The number of address conflict probes before a VIP's first use. A previously owned VIP needs only one probe."""
BACKOFF_S = 30.0
"""How long a host is ineligible after it failed to acquire a VIP, for example because of an address conflict."""
QUIET_PROBES = 3
"""The number of heartbeats without an answer that show an owner that no other host answers for its VIP."""
LAN_CHECK_INTERVAL_S = 2.0
"""How often a provisional owner tests whether it reaches the LAN."""
REASSERT_S = 2.0
"""How long an owner lets a provisional claim outrank its own. The provisional owner normally yields within 1 s."""
YIELD_S = 2.0
"""How long an owner keeps a VIP for which its successor answers too. A provisional successor has yielded by then."""
DEFEND_S = 8.0
"""How long an owner keeps a VIP for which its predecessor answers too. The predecessor notices within two renewals."""
TIE_BREAK_S = 1.0
"""The time that the host with the higher hash adds to `YIELD_S` or `DEFEND_S`, so that only one host yields."""
DEFENCE_INTERVAL_S = 2.0
"""How often an owner answers DAD queries with a gratuitous ARP. A partitioned standby sends one with each heartbeat."""
MISSED_GATEWAY_PROBES = 2
GATEWAY_GRACE_S = 3 * RENEWAL_S
"""How long another host must reach its gateway while this host does not. If the gateway itself fails or recovers, all
hosts notice within this time, and no VIP moves."""
FIRST_CLAIM_S = 5.0
"""The time that a restarted router needs from its first connection to its first claims."""
