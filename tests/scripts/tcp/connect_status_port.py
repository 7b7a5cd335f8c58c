"""Connect to port 6782, and print `open` or the error's type. Argument: the host."""

import socket
import sys

try:
    socket.create_connection((sys.argv[1], 6782), timeout=1)
    print("open")
except OSError as exc:
    print(type(exc).__name__)
