"""Bind port 53 on all addresses until standard input ends."""

import socket
import sys

tcp, udp = socket.create_server(("0.0.0.0", 53)), socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("0.0.0.0", 53))
print("bound", flush=True)
sys.stdin.read()
