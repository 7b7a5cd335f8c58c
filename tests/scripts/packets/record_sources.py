"""Send clients their address, and print the captured source addresses for each line of input. Argument: the port."""

import json
import socket
import struct
import sys
import threading

port, seen, kept = int(sys.argv[1]), set(), []
frames = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, socket.htons(0x0800))
frames.bind(("br0", 0))
server = socket.create_server(("", port))


def answer():
    while True:
        connection, peer = server.accept()
        connection.sendall(peer[0].encode())
        kept.append(connection)


def watch():
    while True:
        packet, sender = frames.recvfrom(100)
        start = (packet[0] & 15) * 4
        is_weave = packet[9] in (6, 17) and struct.unpack(">H", packet[start + 2 : start + 4])[0] == port
        if is_weave and sender[2] != socket.PACKET_OUTGOING:
            seen.add(socket.inet_ntoa(packet[12:16]))


for work in (answer, watch):
    threading.Thread(target=work, daemon=True).start()
print("ready", flush=True)
for _ in sys.stdin:
    print(json.dumps(sorted(seen)), flush=True)
    seen.clear()
