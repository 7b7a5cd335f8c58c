"""Send a datagram to port 53, and print the reply. Argument: the VIP."""

import socket
import sys

with socket.socket(socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET, socket.SOCK_DGRAM) as s:
    s.settimeout(5)
    s.connect((sys.argv[1], 53))
    s.send(b"x")
    print(s.recv(100).decode())
