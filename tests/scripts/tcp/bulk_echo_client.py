"""Send 200 blocks to an echo server, and print the echoed size. Arguments: the server, and the text."""

import socket
import sys

c = socket.create_connection((sys.argv[1], 7000), timeout=20)
c.settimeout(20)
block = (sys.argv[2] * 100).encode()
total = 0
for _ in range(200):
    c.sendall(block)
    total += len(c.recv(len(block), socket.MSG_WAITALL))
print(total)
