"""Send a request to each server from the same source port, and print the statuses. Arguments: the servers."""

import socket
import sys

clients = [socket.socket() for _ in sys.argv[1:]]
for client, server in zip(clients, sys.argv[1:], strict=True):
    client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    client.settimeout(10)
    client.bind(("", clients[0].getsockname()[1]))
    client.connect((server, 80))
    client.sendall(b"GET /open/1 HTTP/1.1\r\nHost: api\r\n\r\n")
    print(client.recv(4096).split()[1].decode())
