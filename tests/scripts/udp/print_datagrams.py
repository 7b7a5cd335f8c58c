"""Print the datagrams that reach port 5555 of a server, which joins only the mDNS group."""

import select
import socket
import struct

ipv4 = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
ipv4.bind(("", 5555))
membership = struct.pack("=4s4xI", socket.inet_aton("224.0.0.251"), socket.if_nametoindex("ethwe"))
ipv4.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
ipv6 = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
ipv6.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
ipv6.bind(("::", 5555))
print("listening", flush=True)
while readable := select.select([ipv4, ipv6], [], [], 3)[0]:
    print(readable[0].recv(1000).decode(), flush=True)
