"""Query names on one TCP connection, and print the record counts. Arguments: the server, and the names."""

import socket
import sys

from dnslib import DNSRecord

server = socket.create_connection((sys.argv[1], 53), timeout=10)
replies = server.makefile("rb")
for name in sys.argv[2:]:
    query = DNSRecord.question(name).pack()
    server.sendall(len(query).to_bytes(2) + query)
    print(len(DNSRecord.parse(replies.read(int.from_bytes(replies.read(2)))).rr))
