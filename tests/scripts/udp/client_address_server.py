"""Send each client on port 53 its own address."""

import socket

server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 53))
while True:
    client = server.recvfrom(9)[1]
    server.sendto(client[0].encode(), client)
