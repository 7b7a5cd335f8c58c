"""Echo one UDP datagram and one TCP connection on port 80."""

import socket

tcp, udp = socket.create_server(("", 80)), socket.socket(type=socket.SOCK_DGRAM)
udp.bind(("", 80))
print("up", flush=True)
udp.sendto(*udp.recvfrom(100))
with tcp.accept()[0] as connection:
    connection.sendall(connection.makefile("rb").read())
