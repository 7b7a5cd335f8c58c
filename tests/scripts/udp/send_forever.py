"""Send a datagram every 2 ms. Arguments: the destination, and the port."""

import contextlib
import socket
import sys
import time

s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
print("shouting", flush=True)
while True:
    with contextlib.suppress(OSError):
        s.sendto(b"forbidden", (sys.argv[1], int(sys.argv[2])))
    time.sleep(0.002)
