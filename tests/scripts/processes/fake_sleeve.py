"""A fake sleeve: record the PID, start slowly, greet, and report a path after the first message."""

import contextlib
import os
import socket
import sys
import time

directory, first, slow_s, hello, status = sys.argv[1:]
with open(directory + "/starts", "a+") as starts:
    starts.write(str(os.getpid()) + "\n")
    starts.flush()
    starts.seek(0)
    if len(starts.readlines()) <= int(first):
        time.sleep(float(slow_s))
server = socket.socket(socket.AF_UNIX)
server.bind(directory + "/s")
server.listen()
while True:  # the client reconnects if a busy machine delays the greeting
    with server.accept()[0] as caller, contextlib.suppress(ConnectionError):
        caller.sendall(bytes.fromhex(hello))
        caller.recv(1)
        caller.sendall(bytes.fromhex(status))
        while caller.recv(65536):
            pass
