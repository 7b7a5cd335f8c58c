"""Send malformed handshakes to the mesh port. Argument: the host."""

import os
import socket
import sys

sizes = [0, 1, 7, 8, 9, 64, 4096, 1 << 20]
openings = [b"", b"weave", b"weave\3\3\2", b"weave\3\3\2\1\0\40" + bytes(32), b"GET / HTTP/1.1\r\n\r\n"]
for opening in openings:
    for size in sizes:
        s = socket.create_connection((sys.argv[1], 6783), timeout=5)
        try:
            s.sendall(opening + os.urandom(size))
            s.shutdown(socket.SHUT_WR)
            while s.recv(65536):
                pass
        except OSError:
            pass
        s.close()
print("done")
