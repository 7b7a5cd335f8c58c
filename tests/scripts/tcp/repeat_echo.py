"""Exchange one message on each of several connections. Arguments: the server, the port, and the count."""

import socket
import sys

for _ in range(int(sys.argv[3])):
    with socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=10) as c:
        c.sendall(b"x" * 100)
        assert c.recv(100)
