"""Accept connections, and close them. Argument: the port."""

import socket
import sys

s = socket.create_server(("::", int(sys.argv[1])), family=socket.AF_INET6, dualstack_ipv6=True)
print("up", flush=True)
while True:
    s.accept()[0].close()
