"""Send requests from ports across the ephemeral range, and print the statuses. Argument: the server."""

import socket
import sys

clients = []
for port in range(32768, 61000, 56):
    client = socket.socket()
    try:
        client.bind(("", port))
    except OSError:  # an earlier connection is in TIME_WAIT
        continue
    clients.append(client)
    client.settimeout(20)
    client.connect((sys.argv[1], 80))
    client.sendall(b"GET /open/1 HTTP/1.1\r\nHost: api\r\n\r\n")
    print(client.recv(4096).split()[1].decode())
