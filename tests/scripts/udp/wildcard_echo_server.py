"""Reply with a name and the client's address and port, padded to the request's size. Arguments: name and port."""

import socket
import sys

server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", int(sys.argv[2])))
print("up", flush=True)
while True:
    data, client = server.recvfrom(65535)
    server.sendto(f"{sys.argv[1]} {client[0]} {client[1]}".encode().ljust(len(data)), client)
