"""Answer the first data of each client on port 443 with the client's address."""

import socket

listener = socket.create_server(("::", 443), family=socket.AF_INET6, dualstack_ipv6=True)
print("ready", flush=True)
while True:
    connection, client = listener.accept()
    with connection:
        if connection.recv(65536):
            connection.sendall(client[0].removeprefix("::ffff:").encode())
