"""In one network namespace, rebalance or reset the connections whose backend is no longer in service."""

from weave.features.balancing.connections import PoolSnapshot
from weave.netlink.connection import Netlink
from weave.netlink.conntrack import NETLINK_SOCK_DIAG, destroy_socket
from weave.nft.conntrack import delete_entries, list_entries


def end_stale_connections(netlink: Netlink, snapshot: PoolSnapshot) -> None:
    """Delete the conntrack entries of flows that must change backend, and close local sockets to removed backends.

    A forwarded connection has no local socket. Its next packet goes to another backend, which resets the connection.
    """
    entries = list_entries(netlink, dnat_only=True)
    if reset := [entry for entry in entries if snapshot.must_reset(entry)]:
        with Netlink(NETLINK_SOCK_DIAG) as sockets:
            sockets.run_all([destroy_socket(entry) for entry in reset])
    delete_entries(netlink, (*reset, *filter(snapshot.must_move, entries)))
