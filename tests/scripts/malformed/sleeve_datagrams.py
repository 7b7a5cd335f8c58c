"""Send random datagrams to the sleeve's port. Argument: the host."""

import os
import random
import socket
import sys

s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
rng = random.Random(1)
kinds = bytes(range(8))
for number in range(20000):
    size = rng.choice((0, 1, 15, 16, 17, 60, 76, 136, 1000, 1472))
    data = os.urandom(size)
    if size and number % 2:
        data = bytes([rng.choice(kinds)]) + data[1:]
    s.sendto(data, (sys.argv[1], 6783))
print("sent")
