"""Send an ICMP "packet too big" error for an open connection to port 90. Argument: the VIP."""

import socket
import struct
import sys

with socket.create_connection((sys.argv[1], 90), 2) as stream:
    stream.recv(1)
    family, (client, port, *_) = stream.family, stream.getsockname()
    flow = socket.inet_pton(family, sys.argv[1]) + socket.inet_pton(family, client) + struct.pack(">HHI", 90, port, 0)
    if family == socket.AF_INET:
        body = struct.pack(">IBBHIBBH", 1400, 0x45, 0, 1500, 0x4000, 64, 6, 0) + flow
        checksum = ~((0x0304 + sum(struct.unpack(">16H", body))) % 0xFFFF) & 0xFFFF
        protocol, header = 1, struct.pack(">HH", 0x0304, checksum)
    else:
        body = struct.pack(">IIHBB", 1300, 6 << 28, 1460, 6, 64) + flow
        protocol, header = 58, struct.pack(">HH", 0x0200, 0)  # the kernel computes the checksum
    socket.socket(family, socket.SOCK_RAW, protocol).sendto(header + body, (sys.argv[1], 0))
    stream.recv(1000), stream.recv(1000)
