"""Send a TLS ClientHello for each name, and print the response. Arguments: the server, and the names."""

import contextlib
import socket
import ssl
import sys

for name in sys.argv[2:]:
    said = ssl.MemoryBIO()
    context = ssl.create_default_context()
    with contextlib.suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), said, server_hostname=name).do_handshake()
    with socket.create_connection((sys.argv[1], 443), timeout=5) as connection:
        connection.sendall(said.read())
        try:
            print(connection.recv(100).decode() or "closed")
        except ConnectionResetError:
            print("closed")
