"""The DNS replies in a container's namespace, which that container can forge.

Input: the payload of a UDP packet. Allowed: IPs with host names that reach the router unchanged; nothing.
"""

import socket

from tests.unit.controllers.dns.reply_log import dns_reply, logged
from weave.controllers.dns.dns_intercept import COPIED_BYTES
from weave.controllers.dns.dns_messages import MessageReader, Status, encode_message
from weave.controllers.dns.dns_reply_log import ReplyLog, take_unsent_names
from weave.dns.answer import ContainerView
from weave.npc.policy.domains import parse_domain


def target(data: bytes) -> None:
    reader, kernel = socket.socketpair(type=socket.SOCK_DGRAM)
    with reader, kernel:
        log = ReplyLog(reader, ContainerView(frozenset(), container="web"))
        kernel.send(logged(data[:COPIED_BYTES]))
        log.read_batch()
    status = Status("", (), {}, (), take_unsent_names([log]))
    assert list(MessageReader().feed(encode_message(status))) == [status]
    for _, packed_ip, [name] in status.resolved_ips:
        assert len(packed_ip) in (4, 16)
        assert parse_domain(name, "a name") == name
        assert "*" not in name


SEEDS: list[bytes] = [
    dns_reply("a.example", "a.example. A 192.0.2.1", "a.example. AAAA 2001:db8::1"),
    dns_reply("a.example", "a.example. CNAME b.example.", "b.example. CNAME a.example.", "b.example. A 192.0.2.1"),
    dns_reply("*.example", "*.example. A 192.0.2.1"),
]
