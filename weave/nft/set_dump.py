"""Dump the elements of an nftables set, also while the kernel resizes the set.

The kernel resizes a hash set in the background after a large change, and resumes a dump by position. A dump that
overlaps the resize repeats some elements and omits others, without NLM_F_DUMP_INTR.
"""

from weave.netlink.connection import Netlink
from weave.netlink.netfilter.set_elements import dump_elements, has_repeated_element
from weave.nft.hooks import TableName
from weave.nft.presence import FAMILIES

ATTEMPTS = 5
"""A resize disturbs one or two dumps. Only a set that packets keep changing, and that has no snapshot, needs more."""


def dump_set(netlink: Netlink, table: TableName, name: str) -> list[bytes]:
    """Return the replies that list the elements of a set or map. Raise `NetlinkFailure` if the set does not exist."""
    request = dump_elements(FAMILIES[table.family], table.name, name)
    for _ in range(ATTEMPTS):
        bodies = netlink.dump(request, f"read the set {name} of the nftables table {table}")
        if not has_repeated_element(bodies):
            break
    return bodies
