"""Send each client on port 80 the server's name and the client's address. Argument: the name."""

import socket
import sys

server = socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True)
print("up", flush=True)
while True:
    client, peer = server.accept()
    try:
        client.sendall(f"{sys.argv[1]} {peer[0].removeprefix('::ffff:')}".encode())
        client.close()
    except OSError:
        pass  # a check of the router
