"""Print a server's greeting, then keep sending. Arguments: the server, and the port."""

import socket
import sys
import time

with socket.create_connection((sys.argv[1], int(sys.argv[2]))) as connection:
    print(connection.recv(100).decode(), flush=True)
    while True:
        connection.send(b"x")
        time.sleep(0.05)
