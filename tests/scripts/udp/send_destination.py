"""Send each destination its own text on port 5555, for a second. Arguments: the destinations."""

import socket
import sys
import time

for _ in range(5):
    for destination in sys.argv[1:]:
        with socket.socket(socket.AF_INET6 if ":" in destination else socket.AF_INET, socket.SOCK_DGRAM) as sender:
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"ethwe")
            sender.sendto(destination.encode(), (destination, 5555))
    time.sleep(0.2)
