"""Read from a server until it is silent for 2 s. Arguments: the server, and the port."""

import socket
import sys

c = socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=10)
c.settimeout(2)
print("connected", flush=True)
try:
    while c.recv(65536):
        pass
except TimeoutError:
    print("silence", flush=True)
