"""Keep one connection busy. For each line of input, print `ok` after the next echo. Arguments: server and port."""

import select
import socket
import sys

connection = socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=60)
while True:
    is_checkpoint = select.select([sys.stdin], [], [], 0.1)[0] and sys.stdin.readline()
    connection.sendall(b"x")
    assert connection.recv(1) == b"x"
    if is_checkpoint:
        print("ok", flush=True)
