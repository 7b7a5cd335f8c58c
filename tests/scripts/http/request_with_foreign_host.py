"""Send a request for the host api.example to any server, and print the response. Argument: the server."""

import socket
import sys

try:
    with socket.create_connection((sys.argv[1], 80), timeout=1) as connection:
        connection.sendall(b"GET /open/a HTTP/1.1\r\nHost: api.example\r\n\r\n")
        print(connection.recv(100) or "closed")
except OSError:
    print("closed")
