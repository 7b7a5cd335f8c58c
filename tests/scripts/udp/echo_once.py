"""Send one datagram, and print the size of the reply. Arguments: the server, the port, and the size."""

import socket
import sys

with socket.socket(type=socket.SOCK_DGRAM) as sock:
    sock.settimeout(2)
    sock.connect((sys.argv[1], int(sys.argv[2])))
    sock.send(bytes(int(sys.argv[3])))
    print(len(sock.recv(65536)))
