"""Test one connection to port 8080 for each line of input. Argument: the server."""

import socket
import sys

kept = socket.create_connection((sys.argv[1], 8080), timeout=3)
print("connected", flush=True)
for _line in sys.stdin:
    try:
        kept.sendall(b"x")
        print(kept.recv(1), flush=True)
    except TimeoutError:
        print("shut", flush=True)
