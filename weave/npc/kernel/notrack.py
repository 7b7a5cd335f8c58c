"""Detect whether another program can exempt packets from conntrack, as NodeLocal DNSCache does.

A `notrack` rule works only in a chain that runs before conntrack. Any such chain counts, whatever its rules are, so a
rule that is added to it later needs no detection.
"""

from pathlib import Path

from weave.netlink.netfilter import nftables

CONNTRACK_PRIORITY = -200
_LEGACY_TABLE_LISTS = (Path("/proc/net/ip_tables_names"), Path("/proc/net/ip6_tables_names"))


def is_foreign_chain_before_conntrack(body: bytes) -> bool:
    """Return whether a netlink message describes another program's base chain that runs before conntrack."""
    table, priority = nftables.read_chain_table_and_priority(body)
    return priority is not None and priority <= CONNTRACK_PRIORITY and not table.startswith("weave")


def has_legacy_raw_table() -> bool:
    """Return whether legacy iptables has its table `raw` in this network namespace."""
    return any(path.exists() and "raw" in path.read_text().split() for path in _LEGACY_TABLE_LISTS)
