"""Print the response of each of several connections to port 80. Arguments: the server, and the count."""

import socket
import sys

for _ in range(int(sys.argv[2])):
    with socket.create_connection((sys.argv[1], 80), 5) as c:
        print(c.makefile().read())
