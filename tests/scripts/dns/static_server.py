"""Serve A records. Arguments: a JSON map from names to addresses, and the listen address (127.0.0.1)."""

import json
import sys
import time

from dnslib import QTYPE, RR, A
from dnslib.server import DNSLogger, DNSServer

NAMES = json.loads(sys.argv[1])
ADDRESS = sys.argv[2] if len(sys.argv) > 2 else "127.0.0.1"


class Names:
    def resolve(self, request, handler):
        reply, name = request.reply(), str(request.q.qname).rstrip(".")
        if request.q.qtype == QTYPE.A and name in NAMES:
            reply.add_answer(RR(name, QTYPE.A, ttl=1, rdata=A(NAMES[name])))
        return reply


DNSServer(Names(), address=ADDRESS, port=53, logger=DNSLogger("-request,-reply")).start_thread()
print("ready", flush=True)
time.sleep(3600)
