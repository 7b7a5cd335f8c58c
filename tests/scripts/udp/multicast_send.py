"""Send one datagram to each multicast group. Arguments: the text, and the groups."""

import socket
import sys

for group in sys.argv[2:]:
    six = ":" in group
    s = socket.socket(socket.AF_INET6 if six else socket.AF_INET, socket.SOCK_DGRAM)
    s.sendto(sys.argv[1].encode(), (group, 5555, 0, socket.if_nametoindex("ethwe")) if six else (group, 5555))
