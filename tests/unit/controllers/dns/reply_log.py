"""Build the NFLOG datagrams with a container's DNS replies."""

import struct

import dns.message
import dns.rrset

from weave.netlink.codec import Message, attribute, encode_message
from weave.netlink.netfilter.packet_log import PAYLOAD, ULOG_PACKET


def dns_reply(name: str, *records: str) -> bytes:
    """Return the reply to a query. A record is `OWNER TYPE DATA`."""
    reply = dns.message.make_response(dns.message.make_query(name, "A", id=7))
    for owner, kind, data in map(str.split, records):
        reply.answer.append(dns.rrset.from_text(owner, 1, "IN", kind, data))
    return reply.to_wire()


def logged(reply: bytes) -> bytes:
    """Return a reply of Docker's resolver as the kernel logs it."""
    udp = struct.pack(">4H", 41000, 40000, (8 + len(reply)) & 0xFFFF, 0) + reply
    packet = bytes.fromhex("4500 0000 0001 0000 4011 0000 7f00000b 7f000001") + udp
    return encode_message(Message(ULOG_PACKET, 0, bytes(4) + attribute(PAYLOAD, packet)), 0)
