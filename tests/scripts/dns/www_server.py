"""Resolve names that contain `www` to one address. Arguments: the listen address, and the answer."""

import socket
import sys

server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
while True:
    query, client = server.recvfrom(512)
    end = 12 + query[12:].index(0) + 5
    found = query[end - 4 : end] == bytes([0, 1, 0, 1]) and b"www" in query
    head = query[:2] + bytes([0x81, 0x80 if found else 0x83, 0, 1, 0, found, 0, 0, 0, 0])
    record = bytes([0xC0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4]) + socket.inet_aton(sys.argv[2])
    server.sendto(head + query[12:end] + (record if found else b""), client)
