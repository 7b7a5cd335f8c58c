"""Send ARP requests until input arrives, and print those with two replies. Arguments: the VIP, and the local MAC."""

import collections
import select
import socket
import sys
import time

wanted, mac = socket.inet_aton(sys.argv[1]), bytes.fromhex(sys.argv[2].replace(":", ""))
s = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
s.bind(("eth0", 0x806))
answers, asked = collections.defaultdict(set), 30
print("up", flush=True)
while not select.select([sys.stdin], [], [], 0)[0]:
    asked = 30 + (asked - 29) % 150  # each request has a unique, unused sender address; replies carry it
    if asked in answers:
        del answers[asked]
    sender = wanted[:3] + bytes([asked])
    s.send(b"\xff" * 6 + mac + b"\x08\x06\0\x01\x08\0\x06\x04\0\x01" + mac + sender + bytes(6) + wanted)
    until = time.monotonic() + 0.02
    while (left := until - time.monotonic()) > 0 and select.select([s], [], [], left)[0]:
        frame = s.recv(100)
        if frame[20:22] == b"\0\x02" and frame[28:32] == wanted:
            question = answers[frame[41]]
            question.add(frame[22:28].hex(":"))
            if len(question) > 1:
                print("answered twice:", *sorted(question), flush=True)
print("end", flush=True)
