"""Send malformed DNS queries over UDP and TCP. Argument: the server."""

import os
import random
import socket
import struct
import sys

dice = random.Random(3)
query = bytes.fromhex("12340100000100000000000002633105776561766505") + b"local" + bytes.fromhex("0000010001")
u = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
for _ in range(3000):
    cut = dice.randrange(len(query))
    mutated = bytearray(query)
    mutated[cut] = dice.randrange(256)
    for datagram in (dice.randbytes(dice.randrange(600)), query[:cut], bytes(mutated)):
        u.sendto(datagram, (sys.argv[1], 53))
for number in range(40):
    t = socket.create_connection((sys.argv[1], 53), timeout=5)
    try:
        t.sendall(
            [
                struct.pack(">H", 65535) + os.urandom(9000),
                struct.pack(">H", len(query)) + query[:5],
                b"\0",
                b"",
                (struct.pack(">H", 40) + os.urandom(40)) * 50,
            ][number % 5]
        )
        t.shutdown(socket.SHUT_WR)
        while t.recv(65536):
            pass
    except OSError:
        pass
    t.close()
print("done")
