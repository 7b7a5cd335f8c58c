"""Check in the kernel which IPs the network policy controller has admitted (loaded its rules for). Blocking.

Admitted addresses are in the sets `admitted4` and `admitted6` of the table `bridge weave-npc`. A starting container
waits for the result, so this module uses netlink instead of running `nft`. A query takes tens of microseconds.

If the table does not exist, either no controller is used, or the controller has not started yet after a boot. Only the
operator knows which. So there are two checks: `has_policy_admission_table` for the table, and `is_policy_loaded_for`
for addresses.

Layout of a netlink query, which starts with `struct nfgenmsg`:

    family u8 | version u8 | resource u16 | attributes
"""

import errno
from collections.abc import Sequence

from weave.model.addresses import IPAddress
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.nftables import (
    NFPROTO_BRIDGE,
    NFPROTO_INET,
    NOT_FOUND,
    NftSetElement,
    get_element,
    get_table,
)
from weave.nft.hooks import ADMISSION, POLICY

SETS = {4: "admitted4", 6: "admitted6"}
_NO_TABLE = frozenset({errno.ENOENT, errno.EAFNOSUPPORT, errno.EOPNOTSUPP, errno.EINVAL})
"""The table does not exist, or the kernel has no nf_tables for bridges."""


def has_policy_admission_table() -> bool:
    """Return whether the policy controller's nftables table exists in the calling thread's network namespace."""
    with Netlink(NETLINK_NETFILTER) as netfilter:
        return _nft_object_exists(netfilter, get_table(NFPROTO_BRIDGE, ADMISSION.name), _NO_TABLE)


def has_policy_table() -> bool:
    """Return whether the policy controller has loaded its rules. The router may load the admission table first."""
    with Netlink(NETLINK_NETFILTER) as netfilter:
        return _nft_object_exists(netfilter, get_table(NFPROTO_INET, POLICY.name), _NO_TABLE)


def is_policy_loaded_for(netfilter: Netlink, addresses: Sequence[IPAddress]) -> bool:
    """Return whether the network policy controller has loaded its rules for all these IPs.

    The result is also True if the controller's nftables table does not exist.
    """
    if not _nft_object_exists(netfilter, get_table(NFPROTO_BRIDGE, ADMISSION.name), _NO_TABLE):
        return True
    elements = [
        NftSetElement(NFPROTO_BRIDGE, ADMISSION.name, SETS[address.version], address.packed) for address in addresses
    ]
    return all(_nft_object_exists(netfilter, get_element(element), NOT_FOUND) for element in elements)


def _nft_object_exists(netfilter: Netlink, message: Message, absent_errnos: frozenset[int]) -> bool:
    try:
        netfilter.query(message, "check which addresses the policy controller has admitted")
    except NetlinkFailure as exc:
        if exc.code in absent_errnos:
            return False
        raise
    return True
