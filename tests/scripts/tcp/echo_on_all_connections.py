"""Open a connection for each line of input, then test all connections. The line is the server's address and port."""

import socket
import sys

connections = []
for line in sys.stdin:
    address, port = line.split()
    connections.append(socket.create_connection((address, int(port)), timeout=20))
    try:
        for connection in connections:
            connection.sendall(b"x")
            assert connection.recv(1) == b"x"
        print("open", flush=True)
    except OSError as exc:
        print(f"connection {connections.index(connection)}: {exc}", flush=True)
