"""Check through netlink which tables exist, which is a hundred times faster than running `nft`."""

from collections.abc import Iterable

from weave.errors import EnvironmentFailure
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.nftables import (
    NFPROTO_ARP,
    NFPROTO_BRIDGE,
    NFPROTO_INET,
    NFPROTO_IPV4,
    NFPROTO_IPV6,
    NFPROTO_NETDEV,
    NOT_FOUND,
    dump_tables,
    get_chain,
    get_table,
    read_table_family_and_name,
)
from weave.nft.hooks import TableName

FAMILIES = {
    "inet": NFPROTO_INET,
    "bridge": NFPROTO_BRIDGE,
    "netdev": NFPROTO_NETDEV,
    "ip": NFPROTO_IPV4,
    "ip6": NFPROTO_IPV6,
    "arp": NFPROTO_ARP,
}


def list_tables() -> list[TableName]:
    """Return the tables of the calling thread's namespace. `nft list tables` would also fetch every rule and set."""
    names_by_family = {number: name for name, number in FAMILIES.items()}
    with Netlink(NETLINK_NETFILTER) as netlink:
        tables = map(read_table_family_and_name, netlink.dump(dump_tables(), "list the nftables tables"))
    return [TableName(names_by_family[family], name) for family, name in tables if family in names_by_family]


def has_table(netlink: Netlink, table: TableName) -> bool:
    """Return whether the namespace of a netfilter socket has the table."""
    return _exists(netlink, get_table(FAMILIES[table.family], table.name), f"table {table}")


def has_any_chain(table: TableName, chains: Iterable[str]) -> bool:
    """Return whether a table of the calling thread's namespace has any of these chains."""
    family = FAMILIES[table.family]
    with Netlink(NETLINK_NETFILTER) as netlink:
        return any(_exists(netlink, get_chain(family, table.name, chain), f"chain {chain}") for chain in chains)


def _exists(netlink: Netlink, request: Message, subject: str) -> bool:
    try:
        netlink.query(request, f"check whether the nftables {subject} exists")
    except NetlinkFailure as exc:
        if exc.code in NOT_FOUND:
            return False
        raise
    return True


def may_have_any_table(tables: Iterable[TableName]) -> bool:
    """Return whether this process's namespace has any of these tables, or its tables cannot be read."""
    try:
        with Netlink(NETLINK_NETFILTER) as netlink:
            return any(has_table(netlink, table) for table in tables)
    except EnvironmentFailure:
        return True
