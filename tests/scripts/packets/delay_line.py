"""Create two TAP devices, and delay the frames between them. Arguments: the devices, and the one-way delay in seconds.

Not every kernel has netem.
"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress

TUNSETIFF = 0x400454CA
IFF_TAP_NO_PI = 0x1002


def open_tap(name):
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP_NO_PI))
    return descriptor


first, second = map(open_tap, sys.argv[1:3])
other = {first: second, second: first}
delay_s = float(sys.argv[3])
frames = deque()
print("ready", flush=True)
while True:
    timeout_s = max(frames[0][0] - time.monotonic(), 0) if frames else None
    for source in select.select(other, (), (), timeout_s)[0]:
        with suppress(BlockingIOError):
            for _ in range(64):
                frames.append((time.monotonic() + delay_s, other[source], os.read(source, 2048)))
    while frames and frames[0][0] <= time.monotonic():
        with suppress(OSError):  # the device is down
            os.write(*frames.popleft()[1:])
