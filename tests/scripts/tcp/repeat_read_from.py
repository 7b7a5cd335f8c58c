"""Print the responses of connections to port 80. Arguments: the source address, the server, and the count."""

import socket
import sys

for _ in range(int(sys.argv[3])):
    with socket.create_connection((sys.argv[2], 80), 5, (sys.argv[1], 0)) as c:
        print(c.makefile().read())
