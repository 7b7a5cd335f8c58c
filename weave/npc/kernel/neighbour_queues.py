"""Keep the neighbour queues of held foreign interfaces empty while their ports are released.

While a port is held (`weave.nft.rules.foreign_ports`), the policy does not know the interface's IPs, and ARP fails. The
host accepts packets for these IPs and queues them, so the release would deliver them without a verdict. A resolved
neighbour entry sends the queue into the hold, which drops it, and no further packet is queued.
"""

import errno
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from weave.model.addresses import mac_bytes
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.netlink import messages
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.replies import read_link

_GONE = (errno.ENODEV, errno.ENOENT)
"""The errors for a bridge, and for a neighbour entry, that no longer exists."""


@contextmanager
def empty_neighbour_queues(interfaces: Sequence[ForeignInterface]) -> Iterator[None]:
    """Resolve the IPs of these interfaces while the block runs; raise `NetlinkFailure` on failure.

    The entries are deleted afterwards. Without ARP, the bridge would not learn the MACs, and would flood their frames.
    """
    for interface in interfaces:
        _update_neighbours(interface, messages.set_stale_neighbour)
    try:
        yield
    finally:
        for interface in interfaces:
            _update_neighbours(interface, messages.delete_neighbour)


def _update_neighbours(interface: ForeignInterface, build_message: Callable[[int, bytes, bytes], Message]) -> None:
    mac = mac_bytes(interface.mac)
    try:
        with Netlink() as netlink:
            bridge = read_link(netlink.query(messages.get_link(interface.bridge), f"look up {interface.bridge}"))
            updates = [build_message(bridge.index, address.packed, mac) for address in interface.addresses]
            netlink.run(updates, f"update a neighbour entry on {interface.bridge}")
    except NetlinkFailure as exc:
        if exc.code not in _GONE:
            raise
