"""Connect, and print `connected` or the errno. Arguments: the server, and the port."""

import errno
import socket
import sys

try:
    socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=10).close()
    print("connected")
except OSError as exc:
    print(errno.errorcode.get(exc.errno, "timeout"))
