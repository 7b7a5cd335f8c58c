"""Send a byte every 10 ms to one client at a time. Argument: the port."""

import socket
import sys
import time

s = socket.create_server(("0.0.0.0", int(sys.argv[1])))
while True:
    c, _ = s.accept()
    try:
        while True:
            c.sendall(b"x")
            time.sleep(0.01)
    except OSError:
        c.close()
