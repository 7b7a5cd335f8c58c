"""In one network namespace, rebalance or reset the connections whose backend is no longer in service."""

from weave.features.balancing.connections import Destinations
from weave.netlink.connection import Netlink
from weave.netlink.conntrack import NETLINK_SOCK_DIAG, delete_entry, destroy_socket, dump_dnat_entries, read_dnat_entry


def end_stale_connections(netlink: Netlink, destinations: Destinations) -> None:
    """Delete the conntrack entries of flows that must change backend, and close local sockets to removed backends.

    A forwarded connection has no local socket. Its next packet goes to another backend, which resets the connection.
    """
    entries = [*filter(None, map(read_dnat_entry, netlink.dump(dump_dnat_entries(), "list connections to services")))]
    if reset := [entry for entry in entries if destinations.must_reset(entry)]:
        with Netlink(NETLINK_SOCK_DIAG) as sockets:
            sockets.run_all([destroy_socket(entry) for entry in reset])
    netlink.run_all([delete_entry(entry) for entry in (*reset, *filter(destinations.must_move, entries))])
