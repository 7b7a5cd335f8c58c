"""Exchange a text with an echo server on one connection, until killed. Arguments: the server, and the text."""

import socket
import sys
import time

text = sys.argv[2].encode()
while True:
    try:
        c = socket.create_connection((sys.argv[1], 7001), timeout=30)
        break
    except ConnectionRefusedError:
        time.sleep(0.05)
c.settimeout(30)
print("talking", flush=True)
while True:
    c.sendall(text)
    assert len(c.recv(len(text), socket.MSG_WAITALL)) == len(text)
    time.sleep(0.01)
