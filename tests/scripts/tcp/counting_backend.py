"""Answer TCP and UDP on port 8080 with a name, and count the clients. Argument: the name."""

import json
import socket
import sys
import threading

served = {"tcp": 0, "udp": 0}


def datagrams():
    s = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    s.bind(("::", 8080))
    while True:
        _data, client = s.recvfrom(2048)
        served["udp"] += 1
        s.sendto(sys.argv[1].encode(), client)


def talk(c):
    with c:
        while data := c.recv(100):
            if data == b"count":
                c.sendall(json.dumps(served).encode())
                continue
            served["tcp"] += data == b"new"
            c.sendall(sys.argv[1].encode())


threading.Thread(target=datagrams, daemon=True).start()
s = socket.create_server(("::", 8080), family=socket.AF_INET6, dualstack_ipv6=True, backlog=512)
print("up", flush=True)
while True:
    threading.Thread(target=talk, args=(s.accept()[0],), daemon=True).start()
