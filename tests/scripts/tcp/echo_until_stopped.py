"""Exchange messages on one connection, and print their count. Arguments: the server, the port, and the stop file."""

import os
import socket
import sys
import time

c = socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=20)
c.settimeout(20)
print("connected", flush=True)
sent = 0
while not os.path.exists(sys.argv[3]):
    c.sendall(b"x" * 64)
    assert len(c.recv(64, socket.MSG_WAITALL)) == 64
    sent += 1
    time.sleep(0.005)
print(sent)
