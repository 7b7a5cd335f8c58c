"""Listen on a unix socket, and never accept. Argument: the socket."""

import socket
import sys
import time

listener = socket.socket(socket.AF_UNIX)
listener.bind(sys.argv[1])
listener.listen()
print("up", flush=True)
time.sleep(60)
