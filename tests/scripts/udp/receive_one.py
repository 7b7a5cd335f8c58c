"""Print one datagram that arrives on port 5555."""

import socket

s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.bind(("", 5555))
s.settimeout(10)
print("ready")
print(s.recv(100).decode())
