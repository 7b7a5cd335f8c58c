"""Send one datagram to each of 40,000 ports. Argument: the destination."""

import contextlib
import socket
import sys

s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
for port in range(1, 40000):
    with contextlib.suppress(ConnectionRefusedError):
        s.sendto(b"x", (sys.argv[1], port))
