"""Print the backends that answer one long connection. Arguments: the VIP, and the stop file."""

import os
import socket
import sys
import time

answers = set()
with socket.create_connection((sys.argv[1], 80), timeout=10) as c:
    while not os.path.exists(sys.argv[2]):
        c.sendall(b"old")
        answers.add(c.recv(100).decode())
        time.sleep(0.01)
print(*answers)
