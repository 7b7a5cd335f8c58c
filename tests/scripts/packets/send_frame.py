"""Send a raw frame. Arguments: the device, and the frame in hex."""

import socket
import sys

s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
s.sendto(bytes.fromhex(sys.argv[2]), (sys.argv[1], 0x0800))
