"""Keep 200 idle connections to the mesh port open. Argument: the host."""

import contextlib
import socket
import sys
import time

held = []
for _ in range(200):
    with contextlib.suppress(OSError):
        held.append(socket.create_connection((sys.argv[1], 6783), timeout=2))
print(len(held), flush=True)
time.sleep(60)
