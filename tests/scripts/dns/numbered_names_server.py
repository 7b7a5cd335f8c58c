"""Resolve numbered names to addresses in 198.18.0.0/16, and run an echo server on port 8080.

Arguments: addresses to listen on besides 127.0.0.1.
"""

import ipaddress
import socket
import sys
import threading

from dnslib import CNAME, QTYPE, RR, A
from dnslib.server import DNSLogger, DNSServer


class Names:
    def resolve(self, request, handler):
        reply, name = request.reply(), str(request.q.qname).rstrip(".")
        first = name.partition(".")[0]
        if request.q.qtype != QTYPE.A:
            return reply
        if first.startswith("alias"):
            reply.add_answer(RR(name, QTYPE.CNAME, ttl=1, rdata=CNAME("n1.cdn.example")))
            reply.add_answer(RR("n1.cdn.example", QTYPE.A, ttl=1, rdata=A("198.18.1.1")))
        count = 300 if first.startswith("many") else 1
        if count > 1 and handler.protocol == "udp":
            reply.header.tc = 1
            return reply
        if first[0] in "nm":
            start = int(ipaddress.ip_address("198.18.0.0")) + int("".join(filter(str.isdigit, first)) or 0)
            for number in range(count):
                reply.add_answer(RR(name, QTYPE.A, ttl=1, rdata=A(str(ipaddress.ip_address(start + number)))))
        return reply


for address in ("127.0.0.1", *sys.argv[1:]):
    for tcp in (False, True):
        DNSServer(Names(), address=address, port=53, tcp=tcp, logger=DNSLogger("-request,-reply")).start_thread()
listener = socket.create_server(("0.0.0.0", 8080), backlog=1000)
print("ready", flush=True)
while True:
    connection, _ = listener.accept()
    threading.Thread(
        target=lambda c: [c.sendall(part) for part in iter(lambda: c.recv(100), b"")], args=(connection,), daemon=True
    ).start()
