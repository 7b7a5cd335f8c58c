"""Stream the server's name and the time to each client on port 81. Argument: the name."""

import socket
import sys
import threading
import time

server = socket.create_server(("::", 81), family=socket.AF_INET6, dualstack_ipv6=True)
print("up", flush=True)


def send(client):
    try:
        while True:
            client.sendall(f"{sys.argv[1]} {time.monotonic()}\n".encode())
            time.sleep(0.05)
    except OSError:
        pass  # the client is gone


while True:
    threading.Thread(target=send, args=(server.accept()[0],), daemon=True).start()
