"""Open a stream, wait for a line of input, and print `open` if the stream continues. Argument: the server."""

import socket
import sys
import threading
import time

socket.socket(type=socket.SOCK_DGRAM).sendto(b"x", (sys.argv[1], 9))
connection = socket.create_connection((sys.argv[1], 81), 30)
lines = connection.makefile()


def send():  # after a failover, the client's next packet creates the SNAT entry on the new owner
    while connection.send(b"x"):
        time.sleep(0.1)


threading.Thread(target=send, daemon=True).start()
print(lines.readline().split()[0], flush=True)
sys.stdin.readline()
now = time.monotonic()
while float(lines.readline().split()[1]) < now:
    pass
print("open")
