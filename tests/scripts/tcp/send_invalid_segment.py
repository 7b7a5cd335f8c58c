"""Send a SYN-ACK without a connection, which is invalid for conntrack. Arguments: the address, and the port."""

import socket
import struct
import sys

with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
    raw.sendto(struct.pack("!HHIIBBHHH", 40000, int(sys.argv[2]), 1, 1, 5 << 4, 0x12, 1000, 0, 0), (sys.argv[1], 0))
