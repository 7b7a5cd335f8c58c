"""Send a datagram from port 40000 to port 53, and print the reply. Argument: the server."""

import contextlib
import socket
import sys

client = socket.socket(type=socket.SOCK_DGRAM)
client.bind(("", 40000))
client.settimeout(0.3)
client.sendto(b"?", (sys.argv[1], 53))
with contextlib.suppress(OSError):
    print(client.recv(99).decode())
