"""The timers of presence. No other component has a hold time for hosts."""

PROBE_SLOT_S = 0.25
"""The interval of probes while an answer is outstanding. All probes are sent at multiples of this time."""
FIRST_PROBES = 4
"""The unanswered probes after which a host that the mesh has just lost counts as silent. This delays each failover."""
LOST_PROBES = 8
"""The unanswered probes after which a tunnel that has answered counts as silent. A lossy WAN must not reach this."""
TUNNEL_PROBE_INTERVAL_S = 1.0
"""The interval of probes through a tunnel that answers, or that has been silent for less than `HOLD_S`."""
SILENT_PROBE_INTERVAL_S = 5.0
"""The interval of probes to a host that has been silent for `HOLD_S`."""
LAN_PROBE_INTERVAL_S = 3.0
"""The interval of probes to the LAN while no peer answers. These probes are broadcasts."""

FAIL_AFTER_S = 11.5
"""The silence after which a host's UDP flows move, and its unacknowledged TCP connections are reset.

When this host is cut off, the mesh loses its peers within 3.25 s, the last one after `HOST_DEAD_AFTER_S`. No host
may fail before that; with one-sided keep-alive on a WAN, one may fail up to a second earlier.
A client behind a VIP gets its reset at the next retransmission; Linux sends one after 12.6 s.
"""
HOLD_S = 60.0
"""The time for a restarting router to return, even in a new pod. A silent host stays on standby for this time."""
RETAIN_S = 300.0
"""The silence after which a host's idle connections are reset too. It exceeds an ordinary WAN outage or STP change."""
RECOVERY_S = 30.0
"""No host fails for this time after an isolation, because the switch ports and the tunnels return one by one."""
MIN_REBOOTED_S = 0.5
"""The shortest time in the state `rebooted`, in which the reconcilers reset the connections of the previous boot."""
RESYNC_NAMES_S = 2.0
"""A restarted router has the names of all peers this long after it is connected again."""
