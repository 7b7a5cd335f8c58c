"""Connect to port 80 of an address, with the given TTL. Fail after 2.5 s."""

import socket
import sys

address, ttl = sys.argv[1], int(sys.argv[2])
with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as client:
    if ":" in address:
        client.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, ttl)
    else:
        client.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, ttl)
    client.settimeout(2.5)
    client.connect((address, 80))
