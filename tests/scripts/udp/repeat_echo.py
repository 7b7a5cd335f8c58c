"""Exchange one datagram from each of several ports. Arguments: the server, the port, and the count."""

import socket
import sys

for _ in range(int(sys.argv[3])):
    family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
    with socket.socket(family, socket.SOCK_DGRAM) as s:
        s.settimeout(10)
        s.connect((sys.argv[1], int(sys.argv[2])))
        s.send(b"x")
        assert s.recv(10)
