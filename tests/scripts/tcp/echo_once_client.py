"""Exchange a datagram with port 80, then send standard input over TCP. Argument: the server."""

import socket
import sys

socket.setdefaulttimeout(10)
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.sendto(b"udp", (sys.argv[1], 80))
with socket.create_connection((sys.argv[1], 80)) as tcp:
    print(udp.recv(100).decode(), flush=True)
    tcp.sendall(sys.stdin.buffer.read())
    tcp.shutdown(socket.SHUT_WR)
    print(tcp.makefile().read())
