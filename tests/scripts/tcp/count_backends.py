"""Count the backends that answer new connections. Arguments: the VIP, the count, and optionally a stop file."""

import collections
import json
import os
import socket
import sys
import time

answers = collections.Counter()
while sum(answers.values()) < int(sys.argv[2]) or (sys.argv[3:] and not os.path.exists(sys.argv[3])):
    with socket.create_connection((sys.argv[1], 80), timeout=10) as c:
        try:
            c.sendall(b"new")
            answers[c.recv(100).decode() or "cut"] += 1
        except ConnectionError:
            answers["cut"] += 1
    time.sleep(0.001 * len(sys.argv[3:]))
print(json.dumps(answers))
