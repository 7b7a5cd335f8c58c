"""Post service exports to the router at WEAVE_SOCKET. Argument: the JSON body."""

import os
import socket
import sys

router, body = socket.socket(socket.AF_UNIX), sys.argv[1]
router.connect(os.environ["WEAVE_SOCKET"])
lines = ["POST /exports HTTP/1.1", "Host: localhost", f"Content-Length: {len(body)}", "", body]
router.sendall("\r\n".join(lines).encode())
assert b" 200 " in router.recv(999)
