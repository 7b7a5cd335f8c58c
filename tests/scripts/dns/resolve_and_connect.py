"""Resolve each name, connect to its port 8080, and print `open` or `shut`. Arguments: the names."""

import socket
import sys

for name in sys.argv[1:]:
    try:
        for attempt in range(3):
            try:
                found = socket.getaddrinfo(name, 8080, socket.AF_INET, socket.SOCK_STREAM)
                break
            except socket.gaierror:
                if attempt == 2:
                    raise
        for *_, address in (found[0], found[-1]):
            socket.create_connection(address, timeout=1).close()
        print("open", flush=True)
    except TimeoutError:
        print("shut", flush=True)
