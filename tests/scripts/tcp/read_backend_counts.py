"""Print the counters of the local counting backend."""

import socket

with socket.create_connection(("localhost", 8080), timeout=10) as c:
    c.sendall(b"count")
    print(c.recv(100).decode())
