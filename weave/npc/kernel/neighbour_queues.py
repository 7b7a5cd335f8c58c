"""Empty the neighbour queues of held foreign interfaces, before their ports are released.

While a port is held (`weave.nft.foreign_ports`), the policy does not know the interface's IPs, and ARP fails. The host
accepts packets for these IPs and queues them, so the release would deliver them without a verdict. A resolved neighbour
entry sends the queue into the hold, which drops it, and no further packet is queued.
"""

import errno
from collections.abc import Sequence

from weave.model.addresses import mac_bytes
from weave.model.foreign_interfaces import ForeignInterface
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.replies import read_link


def flush_neighbour_queues(interfaces: Sequence[ForeignInterface]) -> None:
    """Resolve the IPs of these interfaces on their bridges; raise `NetlinkFailure` on failure."""
    if not interfaces:
        return
    with Netlink() as netlink:
        for interface in interfaces:
            try:
                _resolve(netlink, interface)
            except NetlinkFailure as exc:
                if exc.code != errno.ENODEV:  # the bridge was deleted, with its queues
                    raise


def _resolve(netlink: Netlink, interface: ForeignInterface) -> None:
    bridge = read_link(netlink.query(messages.get_link(interface.bridge), f"look up {interface.bridge}"))
    mac = mac_bytes(interface.mac)
    entries = [messages.set_stale_neighbour(bridge.index, address.packed, mac) for address in interface.addresses]
    netlink.run(entries, f"set a neighbour entry on {interface.bridge}")
