"""Send a TCP SYN, a bare ACK and a UDP datagram to each port. Arguments: the address, and the ports."""

import socket
import struct
import sys
import time

address = sys.argv[1]
for port in map(int, sys.argv[2:]):
    with socket.socket() as stream:
        stream.setblocking(False)
        stream.connect_ex((address, port))
        with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:  # invalid for conntrack
            raw.sendto(struct.pack("!HHIIBBHHH", 40000, port, 1, 1, 5 << 4, 0x10, 1000, 0, 0), (address, 0))
        with socket.socket(type=socket.SOCK_DGRAM) as datagram:
            datagram.sendto(b"knock", (address, port))
        time.sleep(0.15)
