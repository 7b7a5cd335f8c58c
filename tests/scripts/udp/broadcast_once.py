"""Send one broadcast datagram to port 5555."""

import socket

s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
s.sendto(b"once", ("10.47.255.255", 5555))
