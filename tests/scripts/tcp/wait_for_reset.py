"""Connect to port 8080, send nothing, and print when the connection is reset. Argument: the server."""

import socket
import sys

with socket.create_connection((sys.argv[1], 8080), 90) as connection:
    print("connected", flush=True)
    try:
        while connection.recv(100):
            pass
    except ConnectionResetError:
        print("reset")
