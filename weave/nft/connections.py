"""Limits of the sets in which our rules remember connections, at hooks without the kernel's connection tracking.

A full set takes no new elements, and new connections then fail. So a connection that has ended must expire soon.
"""

MAX_CONNECTIONS = 262144
"""For each set; as many as the kernel itself tracks by default."""
SHORT_TIMEOUT = "3m"
"""For UDP flows and closed TCP connections. The kernel tracks these no longer, and TCP retransmits at least every two
minutes. A set then takes 1,400 new connections a second."""
IS_CLOSING = "tcp flags & (fin | rst) != 0"
