"""Send a datagram from port 40000 until it is answered, for 3 s. Arguments: the server, the port, and the size."""

import contextlib
import socket
import sys

client = socket.socket(type=socket.SOCK_DGRAM)
client.bind(("", 40000))
client.connect((sys.argv[1], int(sys.argv[2])))
client.settimeout(0.5)
for _ in range(6):
    with contextlib.suppress(OSError):  # also the error that reports the path MTU
        client.send(bytes(int(sys.argv[3])))
        print(client.recv(65535).decode().strip())
        break
