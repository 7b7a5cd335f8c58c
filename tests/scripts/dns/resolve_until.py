"""Query Docker's resolver every 20 ms until a file exists, without retries. Arguments: a name, its IP, the file.

Print `ready` after the first right answer, and at the end the counts of all later outcomes as JSON.
"""

import json
import os
import socket
import sys
import time
from collections import Counter

name, address, end = sys.argv[1:]
query = bytes.fromhex("0007 0100 0001 0000 0000 0000") + bytes([len(name)]) + name.encode() + b"\0\0\1\0\1"


def resolve() -> str:
    time.sleep(0.02)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(20)
        client.sendto(query, ("127.0.0.11", 53))
        try:
            reply = client.recv(512)
        except TimeoutError:
            return "lost"
    return "right" if reply.endswith(socket.inet_aton(address)) else f"rcode {reply[3] & 15}"


while resolve() != "right":
    pass
print("ready", flush=True)
outcomes = Counter()
while not os.path.exists(end):
    outcomes[resolve()] += 1
print(json.dumps(outcomes))
