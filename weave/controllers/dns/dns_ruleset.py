"""The nftables rules that queue a container's DNS queries ahead of its name server, and the packets of replies. No I/O.

    query to port 53 ──► queue ──► DNS process ──► its reply, or the query continues to the name server
                           └── no reader ──► the name server

With Docker, the rules match only Docker's resolver. It listens at 127.0.0.11 inside each container, and Docker DNATs
port 53 of that address to another port, after weave's rules. With Podman, the rules match any name server.

weave's replies are marked `notrack`. Otherwise conntrack would create an entry for a reply, match later queries
from the same port to that entry, and skip their DNAT to Docker's resolver.

Unless flows are off, a last rule copies the replies of Docker's resolver to NFLOG (see `dns_reply_log`).

Docker's resolver forwards queries from the host's network, outside network policy. So in a container whose policies
allow no DNS, a second chain drops all packets to that resolver. weave still answers for weave's names.
"""

from collections.abc import Sequence
from struct import Struct

from weave.model.addresses import IPAddress
from weave.model.protocols import DNS_PORT, IPPROTO_UDP
from weave.netlink.codec import Message, attribute, nested, string_attribute
from weave.netlink.constants import NLM_F_APPEND, NLM_F_CREATE
from weave.netlink.netfilter.nftables import (
    GENERIC,
    NFNL_SUBSYS_NFTABLES,
    NFT_MSG_DELRULE,
    NFT_MSG_NEWCHAIN,
    NFT_MSG_NEWRULE,
    NFTA_CHAIN_HOOK,
    NFTA_CHAIN_NAME,
    NFTA_DATA_VERDICT,
    NFTA_HOOK_HOOKNUM,
    NFTA_RULE_CHAIN,
    NFTA_TABLE_NAME,
    NFTA_VERDICT_CODE,
    get_chain,
    wrap_in_batch,
)
from weave.nft.hooks import QUERIES, lookup_base_chain
from weave.nft.routing import RESOLVER_REPLIES
from weave.system.checksum import checksum, with_checksum

CHAIN = "queries"
BLOCK_CHAIN = "block_resolver"
_NFPROTO = {4: 2, 6: 10}
_HOOK_NUMBERS = {"input": 1, "output": 3}
_NFT_MSG_DELCHAIN = 5
_NF_DROP = 0
_NFT_MSG_NEWTABLE = 0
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
_SOURCE_AT = {4: 12, 6: 8}
_DESTINATION_AT = {4: 16, 6: 24}
_BYPASS = 1
_CMP_EQ = 0
_CMP_NEQ = 1
_NFTA_LOG_GROUP = 1
_ANSWER_COUNT_AT = 14
"""The offset of a DNS message's ANCOUNT from its UDP header."""
_XT_NFQUEUE = Struct("=HHH2x")
_BE32 = Struct(">I")
_SIGNED = Struct(">i")
_PORT = Struct(">H")


def dns_intercept_transaction(
    version: int, name_server: IPAddress | None, *, by_iptables: bool, queue: int
) -> Sequence[Message]:
    """Return the nftables transaction that sends DNS queries to the NFQUEUE, replacing an earlier router's rules.

    The rules match the queries of one IP version to `name_server`, or to any server if it is None.
    Some kernels have only the NFQUEUE target of iptables. With `by_iptables`, the rules use that target.
    An existing chain is kept, because deleting a chain drops the queued packets.
    """
    replies = [*_dns_match_expressions(name_server, _SOURCE_AT[version], 0), _pack_expression("notrack")]
    queries = [
        *_dns_match_expressions(name_server, _DESTINATION_AT[version], 2),
        _nfqueue_target(queue) if by_iptables else _queue_expression(queue),
    ]
    return wrap_in_batch(_chain_messages(version, CHAIN, [replies, queries]))


def reply_log_transaction(resolver: IPAddress) -> Sequence[Message]:
    """Return the nftables transaction that appends the NFLOG rule to the chain of `dns_intercept_transaction`.

    The replies of Docker's resolver pass the chain before their source port becomes 53 again. So the rule skips weave's
    own replies by their port. It also skips replies without an answer.
    """
    rule = [
        *_address_match_expressions(resolver, _SOURCE_AT[resolver.version]),
        *_udp_match_expressions(),
        _payload_expression(_TRANSPORT_HEADER, 0, 2),
        _cmp_expression(_CMP_NEQ, _PORT.pack(DNS_PORT)),
        _payload_expression(_TRANSPORT_HEADER, _ANSWER_COUNT_AT, 2),
        _cmp_expression(_CMP_NEQ, bytes(2)),
        _pack_expression("log", attribute(_NFTA_LOG_GROUP, _PORT.pack(RESOLVER_REPLIES))),
    ]
    return wrap_in_batch([_append_rule(resolver.version, CHAIN, rule)])


def resolver_block_transaction(resolver: IPAddress) -> Sequence[Message]:
    """Return the nftables transaction that adds the chain that drops all packets to Docker's resolver."""
    verdict = nested(NFTA_DATA_VERDICT, attribute(NFTA_VERDICT_CODE, _BE32.pack(_NF_DROP)))
    drop = [
        *_address_match_expressions(resolver, _DESTINATION_AT[resolver.version]),
        _pack_expression("immediate", attribute(1, _BE32.pack(0)), nested(2, verdict)),
    ]
    return wrap_in_batch(_chain_messages(resolver.version, BLOCK_CHAIN, [drop]))


def resolver_unblock_transaction(resolver: IPAddress) -> Sequence[Message]:
    """Return the nftables transaction that deletes that chain. The transaction fails with ENOENT if there is none.

    It must not create the chain first: the removal of any hook drops the packets in all NFQUEUEs of the namespace.
    """
    chain = _table_header(resolver.version) + string_attribute(NFTA_CHAIN_NAME, BLOCK_CHAIN)
    return wrap_in_batch([Message(_nft_message_type(_NFT_MSG_DELCHAIN), 0, chain)])


def get_dns_chain(version: int, name: str) -> Message:
    """Return the request for a chain of the table. The request fails with ENOENT if there is none."""
    return get_chain(_NFPROTO[version], QUERIES[version].name, name)


def _table_header(version: int) -> bytes:
    return GENERIC.pack(_NFPROTO[version], 0, 0) + string_attribute(NFTA_TABLE_NAME, QUERIES[version].name)


def _chain_messages(version: int, name: str, rules: Sequence[Sequence[bytes]]) -> list[Message]:
    """Return the messages that create a base chain unless it exists, and replace its rules."""
    table = _table_header(version)
    hook_name, base_chain = lookup_base_chain(QUERIES[version], name)
    hook = nested(
        NFTA_CHAIN_HOOK,
        attribute(NFTA_HOOK_HOOKNUM, _BE32.pack(_HOOK_NUMBERS[hook_name])),
        attribute(_NFTA_HOOK_PRIORITY, _SIGNED.pack(base_chain.priority)),
    )
    chain = table + string_attribute(NFTA_CHAIN_NAME, name) + hook + string_attribute(_NFTA_CHAIN_TYPE, "filter")
    in_chain = table + string_attribute(NFTA_RULE_CHAIN, name)
    return [
        Message(_nft_message_type(_NFT_MSG_NEWTABLE), NLM_F_CREATE, table),
        Message(_nft_message_type(NFT_MSG_NEWCHAIN), NLM_F_CREATE, chain),
        Message(_nft_message_type(NFT_MSG_DELRULE), 0, in_chain),
        *(_append_rule(version, name, expressions) for expressions in rules),
    ]


def _append_rule(version: int, chain: str, expressions: Sequence[bytes]) -> Message:
    body = string_attribute(NFTA_RULE_CHAIN, chain) + nested(_NFTA_RULE_EXPRESSIONS, *expressions)
    return Message(_nft_message_type(NFT_MSG_NEWRULE), NLM_F_CREATE | NLM_F_APPEND, _table_header(version) + body)


def _nft_message_type(message: int) -> int:
    return NFNL_SUBSYS_NFTABLES << 8 | message


def _dns_match_expressions(name_server: IPAddress | None, address_offset: int, port_offset: int) -> list[bytes]:
    """Return nftables expressions that match UDP packets from or to a name server, depending on the header offsets."""
    expressions = [
        *_udp_match_expressions(),
        _payload_expression(_TRANSPORT_HEADER, port_offset, 2),
        _cmp_expression(_CMP_EQ, _PORT.pack(DNS_PORT)),
    ]
    return expressions if name_server is None else expressions + _address_match_expressions(name_server, address_offset)


def _udp_match_expressions() -> list[bytes]:
    return [
        _pack_expression("meta", attribute(1, _BE32.pack(_REGISTER)), attribute(2, _BE32.pack(_META_L4PROTO))),
        _cmp_expression(_CMP_EQ, bytes([IPPROTO_UDP])),
    ]


def _address_match_expressions(address: IPAddress, offset: int) -> list[bytes]:
    return [_payload_expression(_NETWORK_HEADER, offset, len(address.packed)), _cmp_expression(_CMP_EQ, address.packed)]


def _payload_expression(base: int, offset: int, length: int) -> bytes:
    return _pack_expression(
        "payload",
        *(attribute(number, _BE32.pack(value)) for number, value in enumerate((_REGISTER, base, offset, length), 1)),
    )


def _cmp_expression(operator: int, value: bytes) -> bytes:
    return _pack_expression(
        "cmp", attribute(1, _BE32.pack(_REGISTER)), attribute(2, _BE32.pack(operator)), nested(3, attribute(1, value))
    )


def _queue_expression(queue: int) -> bytes:
    return _pack_expression(
        "queue", *(attribute(number, _PORT.pack(value)) for number, value in enumerate((queue, 1, _BYPASS), 1))
    )


def _nfqueue_target(queue: int) -> bytes:
    return _pack_expression(
        "target",
        string_attribute(1, "NFQUEUE"),
        attribute(2, _BE32.pack(3)),
        attribute(3, _XT_NFQUEUE.pack(queue, 1, _BYPASS)),
    )


def _pack_expression(name: str, *data: bytes) -> bytes:
    return nested(_LIST_ELEM, string_attribute(_EXPR_NAME, name), nested(_EXPR_DATA, *data))


# --- packets ----------------------------------------------------------------------------------------------------------

_IPV4 = Struct(">BBHHHBBH4s4s")
_IPV6 = Struct(">IHBB16s16s")
_IPV6_PSEUDO_HEADER = Struct(">16s16sII")
_UDP_HEADER = Struct(">HHHH")
_DONT_FRAGMENT = 0x4000
_LOOPBACK_NET = 127
_TTL = 64
_CHECKSUM_AT = 10


def _find_udp_header(packet: bytes) -> int | None:
    """Return the offset of an IP packet's UDP header; None if the packet is not UDP, or has IPv6 extension headers."""
    if len(packet) < _IPV4.size:
        return None
    offset, protocol = (_IPV6.size, packet[6]) if packet[0] >> 4 == 6 else ((packet[0] & 15) * 4, packet[9])
    return offset if protocol == IPPROTO_UDP and _IPV4.size <= offset <= len(packet) - _UDP_HEADER.size else None


def extract_udp_payload(packet: bytes) -> bytes:
    """Return the payload of a UDP packet; empty if the packet is not UDP."""
    offset = _find_udp_header(packet)
    return b"" if offset is None else packet[offset + _UDP_HEADER.size :]


def is_from_loopback_to_remote_ip(packet: bytes) -> bool:
    """Return whether an IPv4 packet goes from a loopback address to a remote address, for lack of another route."""
    return packet[0] >> 4 == 4 and packet[_SOURCE_AT[4]] == _LOOPBACK_NET != packet[_DESTINATION_AT[4]]


def build_reply_packet(packet: bytes, reply: bytes) -> bytes:
    """Wrap the DNS `reply` in a UDP packet to the sender of `packet`. In IPv4, the optional UDP checksum is 0."""
    offset = _find_udp_header(packet)
    assert offset is not None, "only a UDP packet has a query"
    source_port, port, _, _ = _UDP_HEADER.unpack_from(packet, offset)
    length = _UDP_HEADER.size + len(reply)
    if packet[0] >> 4 == 4:
        head = _IPV4.pack(
            0x45, 0, _IPV4.size + length, 0, _DONT_FRAGMENT, _TTL, IPPROTO_UDP, 0, packet[16:20], packet[12:16]
        )
        return with_checksum(head, offset=_CHECKSUM_AT) + _UDP_HEADER.pack(port, source_port, length, 0) + reply
    *_, client, server = _IPV6.unpack_from(packet)
    pseudo_header = _IPV6_PSEUDO_HEADER.pack(server, client, length, IPPROTO_UDP)
    padded = _UDP_HEADER.pack(port, source_port, length, 0) + reply + bytes(length % 2)
    udp_header = _UDP_HEADER.pack(port, source_port, length, checksum(pseudo_header + padded) or 0xFFFF)
    return _IPV6.pack(6 << 28, length, IPPROTO_UDP, _TTL, server, client) + udp_header + reply
