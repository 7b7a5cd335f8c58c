"""Resolve each name once, connect to its port 8080, and print `open` or `shut`. Arguments: the names."""

import os
import socket
import sys

os.environ["RES_OPTIONS"] = "attempts:1 timeout:20"  # a retransmission would hide a lost query
for name in sys.argv[1:]:
    answers = socket.getaddrinfo(name, 8080, socket.AF_INET, socket.SOCK_STREAM)
    try:
        for *_, address in (answers[0], answers[-1]):
            socket.create_connection(address, timeout=1).close()
        print("open", flush=True)
    except TimeoutError:
        print("shut", flush=True)
