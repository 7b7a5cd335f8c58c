"""Send one UDP query, connect to port 8080 of the answer, and print `open`, `shut` or `unresolved`.

Arguments: the name server, and the name.
"""

import socket
import sys

from dnslib import DNSRecord

server, name = sys.argv[1:]
try:
    address = str(DNSRecord.parse(DNSRecord.question(name).send(server, timeout=3)).a.rdata)
except TimeoutError:
    print("unresolved")
    sys.exit()
try:
    socket.create_connection((address, 8080), timeout=2).close()
    print("open")
except TimeoutError:
    print("shut")
