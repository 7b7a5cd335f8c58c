"""Limits for the dynamic nftables sets that track connections at hooks where conntrack is unavailable.

A full set accepts no new elements, and new connections then fail. So the element of a closed connection must expire
soon.
"""

MAX_CONNECTIONS = 262144
"""The size of each set, which equals conntrack's default limit."""
SHORT_TIMEOUT = "3m"
"""The timeout of UDP flows and closed TCP connections. conntrack keeps them no longer, and TCP retransmits at least
every two minutes. A set then accepts 1,400 new connections per second."""
IS_CLOSING = "tcp flags & (fin | rst) != 0"
