"""Open 30 streams, read the name of a lost backend from input, and print the broken streams. Argument: the VIP.

No stream may hang. Some may be reset: without the lost backend, Maglev hashing gives up to 15% of the slots to another
backend, depending on the backends' addresses.
"""

import collections
import socket
import sys
import time

MAX_RESETS = 10
TIMEOUT_S = 25
"""Longer than a server's retransmission backoff after a slow failover."""

streams = [socket.create_connection((sys.argv[1], 81), TIMEOUT_S).makefile() for _ in range(30)]
names = {stream: stream.readline().split()[0] for stream in streams}
print(*sorted(set(names.values())), flush=True)
lost, since, resets = sys.stdin.readline().strip(), time.monotonic(), collections.Counter()
for stream, name in names.items():
    try:
        while name != lost and float(stream.readline().split()[1]) < since:
            pass
    except TimeoutError:
        print(f"a stream of {name} hangs")
        break
    except OSError:
        resets[name] += 1
print(f"too many streams were reset: {resets}" if resets.total() > MAX_RESETS else "", flush=True)
