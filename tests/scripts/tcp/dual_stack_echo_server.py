"""Echo one message per TCP connection, and each UDP datagram. Argument: the port."""

import socket
import sys
import threading


def datagrams():
    s = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    s.bind(("::", int(sys.argv[1])))
    while True:
        data, client = s.recvfrom(2048)
        s.sendto(data, client)


threading.Thread(target=datagrams, daemon=True).start()
s = socket.create_server(("::", int(sys.argv[1])), family=socket.AF_INET6, dualstack_ipv6=True, backlog=512)
print("up", flush=True)
while True:
    c, _ = s.accept()
    c.sendall(c.recv(100))
    c.close()
