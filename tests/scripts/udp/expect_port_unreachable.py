"""Send datagrams to closed ports, and fail unless each gets an ICMP error. Argument: the destination."""

import contextlib
import socket
import sys

for port in range(10000, 20001, 1000):
    s = socket.socket(type=socket.SOCK_DGRAM)
    s.settimeout(1)
    s.connect((sys.argv[1], port))
    s.send(b"x")
    with contextlib.suppress(ConnectionRefusedError):
        s.recv(1)
print("refused")
