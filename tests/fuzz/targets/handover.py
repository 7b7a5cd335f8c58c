"""The conntrack entries that move with a VIP, which must survive a round trip."""

from contextlib import suppress
from ipaddress import ip_address

from weave.model.protocols import IPPROTO_UDP
from weave.netlink.netfilter.conntrack import NatEntry, create_entry
from weave.traffic.vip.connections.nat_entries import decode_entries, encode_entries
from weave.wire import WireError

CLIENT, VIP, BACKEND = map(ip_address, ("192.0.2.90", "192.0.2.50", "10.32.0.2"))


def target(data: bytes) -> None:
    with suppress(WireError):
        entries = decode_entries(data)
        assert decode_entries(encode_entries(entries)) == entries
        for entry in entries:
            create_entry(entry, entry.timeout_s)


SEEDS: list[bytes] = [
    encode_entries([NatEntry(IPPROTO_UDP, CLIENT, 40000, VIP, 53, BACKEND, 53, CLIENT, 40000, has_seen_reply=True)])
]
