"""Print a server's greeting, with a timeout of 0.5 s. Arguments: the server, and the port."""

import socket
import sys

with socket.create_connection((sys.argv[1], int(sys.argv[2])), 0.5) as connection:
    connection.settimeout(0.5)
    print(connection.recv(100).decode())
