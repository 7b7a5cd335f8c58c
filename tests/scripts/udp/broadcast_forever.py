"""Send a text by broadcast, multicast and unicast every 10 ms. Arguments: the text, and the unicast destinations."""

import socket
import sys
import time

s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
while True:
    for target in ("10.47.255.255", "239.1.2.3", *sys.argv[2:]):
        s.sendto(sys.argv[1].encode(), (target, 5555))
    time.sleep(0.01)
