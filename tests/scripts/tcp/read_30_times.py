"""Print the response or `error` for 30 connections to port 80. Argument: the server."""

import socket
import sys

for _ in range(30):
    try:
        print(socket.create_connection((sys.argv[1], 80), 5).recv(100).decode())
    except OSError:
        print("error")
