"""Conntrack entries as the kernel lists them."""

import pytest

from weave.model.addresses import ip_address
from weave.netlink.netfilter.conntrack import NatEntry, create_entry, read_entry, read_packed_tuple_ips


@pytest.mark.parametrize("prefix", ["10.32.0.", "fd00::"])
def test_peeking_finds_the_addresses_that_decoding_finds(prefix: str) -> None:
    client, server = ip_address(f"{prefix}1"), ip_address(f"{prefix}2")
    body = create_entry(NatEntry(17, client, 1, server, 2, server, 2, client, 1, has_seen_reply=True), 30).body
    entry = read_entry(body)
    assert entry is not None
    assert read_packed_tuple_ips(body) == (*entry.original_tuple[:2], *entry.reply_tuple[:2])
