"""Send each client the server's name and the client's address. Arguments: the name, and a port other than 80."""

import socket
import sys

port = int(sys.argv[2]) if sys.argv[2:] else 80
server = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)
print("up", flush=True)
while True:
    client, peer = server.accept()
    try:
        client.sendall(f"{sys.argv[1]} {peer[0].removeprefix('::ffff:')}".encode())
        client.close()
    except OSError:
        pass  # a check of the router
