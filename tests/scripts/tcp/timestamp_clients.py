"""Open 30 streams, read the name of a lost backend from input, and print the broken streams. Argument: the VIP.

A few streams may be cut, because a change of the backends can map them to another backend.
"""

import collections
import socket
import sys
import time

streams = [socket.create_connection((sys.argv[1], 81), 5).makefile() for _ in range(30)]
names = {stream: stream.readline().split()[0] for stream in streams}
print(*sorted(set(names.values())), flush=True)
lost, since, cut = sys.stdin.readline().strip(), time.monotonic(), collections.Counter()
for stream, name in names.items():
    try:
        while name != lost and float(stream.readline().split()[1]) < since:
            pass
    except OSError:
        cut[name] += 1
print(*(f"{name}: {count} of 30 were cut" for name, count in cut.items() if count > 4), flush=True)
