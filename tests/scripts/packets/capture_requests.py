"""Print the HTTP request lines that arrive on ethwe, until standard input ends."""

import re
import socket
import sys
import threading

packets = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(3))
packets.bind(("ethwe", 0))


def read():
    while True:
        data, (_, _, kind, *_) = packets.recvfrom(65536)
        found = re.search(rb"((?:GET|HEAD|POST|PUT|PATCH|DELETE) [^ ]+) HTTP/1", data)
        if kind != socket.PACKET_OUTGOING and found:
            print(found[1].decode(), flush=True)


threading.Thread(target=read, daemon=True).start()
print("capturing", flush=True)
sys.stdin.read()
