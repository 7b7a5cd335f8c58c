"""Print the address of the first client on port 7000. Argument: the listen address."""

import socket
import sys

server = socket.create_server((sys.argv[1], 7000))
server.settimeout(20)
print("ready", flush=True)
print(server.accept()[1][0], flush=True)
