"""Print the response of one connection. Arguments: the server, and the port."""

import socket
import sys

client = socket.create_connection((sys.argv[1], int(sys.argv[2])), 2)
print(client.makefile().read())
