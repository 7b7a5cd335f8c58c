"""The rules and packets by which a container's DNS queries come to the router."""

from weave.controllers.dns.dns_ruleset import build_reply_packet, dns_intercept_transaction, extract_udp_payload
from weave.netlink.codec import KernelReply, Message, encode_message
from weave.netlink.netfilter.nftables import NFT_MSG_NEWRULE, changed_table_name
from weave.netlink.netfilter.packet_queue import NF_ACCEPT, QueuedPacket, read_queued_packets, set_verdict
from weave.system.checksum import checksum

# Captured in a container: `nslookup web` asks 127.0.0.11.
PACKET = bytes.fromhex(
    "4500003100004000401100007f0000017f00000b9c4000350000000000070100000100000000000003776562 0000010001"
)
NFT_QUEUE = bytes.fromhex("0a00010071756575650000001c000280060001001a7f00000600020000010000060003000001 0000")
"""What `nft` sends for `queue flags bypass to 6783`."""


def test_the_reply_goes_back_to_where_the_query_came_from() -> None:
    query = extract_udp_payload(PACKET)
    assert query.endswith(b"\3web\0\0\1\0\1")
    reply = build_reply_packet(PACKET, b"answer")
    assert (reply[12:16], reply[16:20]) == (PACKET[16:20], PACKET[12:16])
    assert (reply[20:22], reply[22:24]) == (PACKET[22:24], PACKET[20:22])
    assert reply[28:] == b"answer"
    assert checksum(reply[:20]) == 0


def test_what_is_no_udp_packet_carries_no_query() -> None:
    assert [extract_udp_payload(PACKET[:size]) for size in range(28)] == [b""] * 28
    assert extract_udp_payload(PACKET[:9] + b"\6" + PACKET[10:]) == b""


def test_rules_are_made_in_one_transaction_as_nft_writes_them() -> None:
    messages = dns_intercept_transaction(4, None, by_iptables=False, queue=6783)
    assert NFT_QUEUE in messages[-2].body
    assert b"NFQUEUE" in dns_intercept_transaction(4, None, by_iptables=True, queue=6783)[-2].body
    rules = [message for message in messages if message.message_type & 0xFF == NFT_MSG_NEWRULE]
    assert {changed_table_name(KernelReply(rule.message_type, 0, 0, rule.body)) for rule in rules} == {"weave_names"}


def test_packets_are_read_from_what_the_kernel_sends() -> None:
    body = bytes.fromhex("0200 1a7f 0b000100 0000002a 080003 00 0d000a00") + b"the packet\0\0\0"[:9] + bytes(3)
    [packet] = read_queued_packets(encode_message(Message(3 << 8, 0, body), 0))
    assert packet == QueuedPacket(6783, bytes.fromhex("0000002a"), b"the packe")
    assert bytes.fromhex("00000001 0000002a") in set_verdict(packet, NF_ACCEPT).body
