"""Send one datagram to port 7777. Arguments: the destination, and the text."""

import socket
import sys

socket.socket(socket.AF_INET, socket.SOCK_DGRAM).sendto(sys.argv[2].encode(), (sys.argv[1], 7777))
