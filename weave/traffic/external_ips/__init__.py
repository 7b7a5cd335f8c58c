"""External IPs: the DNAT to the backends, and the return path of their replies."""
