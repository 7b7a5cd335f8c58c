"""Join a multicast group, and print its datagrams. Argument: the group."""

import socket
import struct
import sys

group = sys.argv[1]
six = ":" in group
s = socket.socket(socket.AF_INET6 if six else socket.AF_INET, socket.SOCK_DGRAM)
s.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
s.bind((group, 5555, 0, socket.if_nametoindex("ethwe")) if six else (group, 5555))
if six:
    s.setsockopt(
        socket.IPPROTO_IPV6,
        socket.IPV6_JOIN_GROUP,
        socket.inet_pton(socket.AF_INET6, group) + struct.pack("=I", socket.if_nametoindex("ethwe")),
    )
else:
    s.setsockopt(
        socket.IPPROTO_IP,
        socket.IP_ADD_MEMBERSHIP,
        struct.pack("=4s4xI", socket.inet_aton(group), socket.if_nametoindex("ethwe")),
    )
print("member", flush=True)
while True:
    print(s.recv(1000).decode(), flush=True)
