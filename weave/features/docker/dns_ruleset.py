"""The nftables rules that queue a container's DNS queries to the router, ahead of Docker's resolver. No I/O.

Docker's resolver listens at 127.0.0.11 inside each container, and Docker DNATs port 53 of that address to another
port. Weave's rules run before that DNAT:

    query to 127.0.0.11:53 ──► queue ──► router ──► its reply, or the query continues to Docker's resolver
                                 └── no router ──► Docker's resolver

The router's replies are marked `notrack`. Otherwise conntrack would create an entry for a reply, match later queries
from the same port to that entry, and skip their DNAT to Docker's resolver.
"""

from collections.abc import Sequence
from ipaddress import IPv4Address
from struct import Struct

from weave.netlink.codec import Message, attribute, nested, text
from weave.netlink.constants import NLM_F_APPEND, NLM_F_CREATE
from weave.netlink.nftables import (
    GENERIC,
    NFNL_MSG_BATCH_BEGIN,
    NFNL_MSG_BATCH_END,
    NFNL_SUBSYS_NFTABLES,
    NFT_MSG_NEWCHAIN,
    NFT_MSG_NEWRULE,
    NFTA_CHAIN_HOOK,
    NFTA_CHAIN_NAME,
    NFTA_HOOK_HOOKNUM,
    NFTA_RULE_CHAIN,
    NFTA_TABLE_NAME,
)
from weave.nft.hooks import QUERIES, hook_of
from weave.system.checksum import with_checksum

CHAIN = "queries"
RESOLVER = IPv4Address("127.0.0.11")
DNS_PORT = 53
QUEUE = 6783
"""The NFQUEUE number in the container's namespace. Processes in the container may use the low numbers."""
_NFPROTO_IPV4 = 2
_NF_INET_LOCAL_OUT = 3
_NFT_MSG_NEWTABLE = 0
_NFT_MSG_DELTABLE = 2
_NFTA_HOOK_PRIORITY = 2
_NFTA_CHAIN_TYPE = 7
_NFTA_RULE_EXPRESSIONS = 4
_LIST_ELEM = 1
_EXPR_NAME = 1
_EXPR_DATA = 2
_REGISTER = 1
_NETWORK_HEADER = 1
_TRANSPORT_HEADER = 2
_META_L4PROTO = 16
_UDP = 17
_SOURCE_AT = 12
_DESTINATION_AT = 16
_BYPASS = 1
_XT_NFQUEUE = Struct("=HHH2x")
_BE32 = Struct(">I")
_SIGNED = Struct(">i")
_PORT = Struct(">H")


def intercept_transaction(*, by_iptables: bool) -> Sequence[Message]:
    """Return the nftables transaction that sends DNS queries to the NFQUEUE, replacing an earlier router's rules.

    Some kernels have only the NFQUEUE target of iptables. With `by_iptables`, the rules use that target.
    """
    edge = GENERIC.pack(0, 0, NFNL_SUBSYS_NFTABLES)
    head = GENERIC.pack(_NFPROTO_IPV4, 0, 0)
    table = head + text(NFTA_TABLE_NAME, QUERIES.name)
    hook = nested(
        NFTA_CHAIN_HOOK,
        attribute(NFTA_HOOK_HOOKNUM, _BE32.pack(_NF_INET_LOCAL_OUT)),
        attribute(_NFTA_HOOK_PRIORITY, _SIGNED.pack(hook_of(QUERIES, CHAIN)[1].priority)),
    )
    chain = table + text(NFTA_CHAIN_NAME, CHAIN) + hook + text(_NFTA_CHAIN_TYPE, "filter")
    replies = [*_matches(_SOURCE_AT, 0), _expression("notrack")]
    queries = [*_matches(_DESTINATION_AT, 2), _iptables_queue() if by_iptables else _queue()]
    return [
        Message(NFNL_MSG_BATCH_BEGIN, 0, edge),
        Message(_kind(_NFT_MSG_NEWTABLE), NLM_F_CREATE, table),
        Message(_kind(_NFT_MSG_DELTABLE), 0, table),
        Message(_kind(_NFT_MSG_NEWTABLE), NLM_F_CREATE, table),
        Message(_kind(NFT_MSG_NEWCHAIN), NLM_F_CREATE, chain),
        *(
            Message(
                _kind(NFT_MSG_NEWRULE),
                NLM_F_CREATE | NLM_F_APPEND,
                table + text(NFTA_RULE_CHAIN, CHAIN) + nested(_NFTA_RULE_EXPRESSIONS, *expressions),
            )
            for expressions in (replies, queries)
        ),
        Message(NFNL_MSG_BATCH_END, 0, edge),
    ]


def _kind(message: int) -> int:
    return NFNL_SUBSYS_NFTABLES << 8 | message


def _matches(address_offset: int, port_offset: int) -> list[bytes]:
    """Return nftables expressions that match UDP packets from or to 127.0.0.11:53, depending on the header offsets."""
    return [
        _expression("meta", attribute(1, _BE32.pack(_REGISTER)), attribute(2, _BE32.pack(_META_L4PROTO))),
        _equals(bytes([_UDP])),
        _load(_NETWORK_HEADER, address_offset, 4),
        _equals(RESOLVER.packed),
        _load(_TRANSPORT_HEADER, port_offset, 2),
        _equals(_PORT.pack(DNS_PORT)),
    ]


def _load(base: int, offset: int, length: int) -> bytes:
    return _expression(
        "payload",
        *(attribute(number, _BE32.pack(value)) for number, value in enumerate((_REGISTER, base, offset, length), 1)),
    )


def _equals(value: bytes) -> bytes:
    return _expression(
        "cmp", attribute(1, _BE32.pack(_REGISTER)), attribute(2, _BE32.pack(0)), nested(3, attribute(1, value))
    )


def _queue() -> bytes:
    return _expression(
        "queue", *(attribute(number, _PORT.pack(value)) for number, value in enumerate((QUEUE, 1, _BYPASS), 1))
    )


def _iptables_queue() -> bytes:
    return _expression(
        "target", text(1, "NFQUEUE"), attribute(2, _BE32.pack(3)), attribute(3, _XT_NFQUEUE.pack(QUEUE, 1, _BYPASS))
    )


def _expression(name: str, *data: bytes) -> bytes:
    return nested(_LIST_ELEM, text(_EXPR_NAME, name), nested(_EXPR_DATA, *data))


# --- packets ----------------------------------------------------------------------------------------------------------

_IPV4 = Struct(">BBHHHBBH4s4s")
_UDP_HEADER = Struct(">HHHH")
_DONT_FRAGMENT = 0x4000
_TTL = 64
_CHECKSUM_AT = 10


def query_in(packet: bytes) -> bytes:
    """Return the payload of a UDP packet; empty if the packet is not UDP."""
    start = (packet[0] & 15) * 4 if packet else 0
    is_udp = len(packet) >= start + _UDP_HEADER.size >= _IPV4.size and packet[0] >> 4 == 4 and packet[9] == _UDP
    return packet[start + _UDP_HEADER.size :] if is_udp else b""


def reply_packet(packet: bytes, reply: bytes) -> bytes:
    """Wrap the DNS `reply` in a UDP packet to the sender of `packet`. The UDP checksum, optional in IPv4, is 0."""
    start = (packet[0] & 15) * 4
    source_port, port, _, _ = _UDP_HEADER.unpack_from(packet, start)
    length = _UDP_HEADER.size + len(reply)
    head = _IPV4.pack(0x45, 0, _IPV4.size + length, 0, _DONT_FRAGMENT, _TTL, _UDP, 0, packet[16:20], packet[12:16])
    return with_checksum(head, offset=_CHECKSUM_AT) + _UDP_HEADER.pack(port, source_port, length, 0) + reply
