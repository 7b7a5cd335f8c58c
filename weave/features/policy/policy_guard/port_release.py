"""Release the held bridge ports of containers that are not on the weave network (`weave.nft.rules.foreign_ports`)."""

from collections.abc import Iterable

from weave.netlink.connection import NetlinkFailure
from weave.netlink.netfilter.nftables import NOT_FOUND, element_transaction
from weave.nft.hooks import ADMISSION
from weave.nft.kernel import Nftables
from weave.nft.rules.foreign_ports import UNRELATED_PORTS, encode_ifindex, unrelated_port_elements


def sync_unrelated_ports(nftables: Nftables, ifindexes: Iterable[int]) -> None:
    """Make these the unrelated ports in the kernel; raise `NetlinkFailure` on failure."""
    desired = set(map(encode_ifindex, ifindexes))
    actual = set(nftables.element_keys(ADMISSION, UNRELATED_PORTS))
    if desired == actual:
        return
    change = element_transaction(unrelated_port_elements(actual - desired), unrelated_port_elements(desired - actual))
    try:
        nftables.transact(change, "release the bridge ports of other containers")
    except NetlinkFailure as exc:
        if exc.code not in NOT_FOUND:  # no port is held, or the table was just replaced, which triggers another sync
            raise
