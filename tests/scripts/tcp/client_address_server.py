"""Send each client on port 7000 its own address."""

import contextlib
import socket

server = socket.create_server(("", 7000))
print("up", flush=True)
while True:
    connection, (client, _) = server.accept()
    with connection, contextlib.suppress(ConnectionError):  # a probe resets its connection
        connection.sendall(client.encode())
