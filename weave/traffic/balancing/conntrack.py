"""In one network namespace, rebalance or reset the connections whose backend is no longer in service."""

from collections.abc import Collection

from weave.netlink.connection import Netlink
from weave.netlink.netfilter.conntrack import NETLINK_SOCK_DIAG, OPEN_TCP_STATES, NatEntry, destroy_client_socket
from weave.nft.conntrack import StaleEntryFilter, delete_entries, read_entries
from weave.traffic.balancing.connections import BackendPoolSnapshot, build_missing_dnat_predicate
from weave.traffic.balancing.pools import Frontend

IDLE_RECHECK_S = 3.0
"""How often the idle TCP connections to failed backends are checked for unacknowledged data."""


def missing_dnat_filter(frontends: Collection[Frontend]) -> StaleEntryFilter:
    """Return the test and the filters for the entries that began before the DNAT rules of these frontends."""
    return StaleEntryFilter(
        build_missing_dnat_predicate(frontends), frozenset(frontend.address for frontend in frontends), has_dnat=False
    )


def end_stale_connections(netlink: Netlink, snapshot: BackendPoolSnapshot) -> None:
    """Delete the conntrack entries of flows that must change backend, and close local sockets to removed backends.

    A forwarded connection has no local socket. Its next packet goes to another backend, which resets the connection.
    """
    entries = [
        entry
        for entry in read_entries(netlink, has_dnat=True)
        if snapshot.needs_tcp_reset(entry) or snapshot.needs_rebalancing(entry)
    ]
    _destroy_client_sockets([entry for entry in entries if snapshot.needs_tcp_reset(entry)])
    delete_entries(netlink, entries)


def reset_unacknowledged_connections(netlink: Netlink, snapshot: BackendPoolSnapshot) -> bool:
    """Reset the TCP connections that wait for a failed backend's acknowledgement; return whether idle ones remain."""
    failed = {target.address for pool in snapshot.pools.values() for target in pool.failed_backends}
    entries = [*filter(snapshot.is_tcp_to_replaceable_backend, read_entries(netlink, addresses=failed, has_dnat=True))]
    waiting = [entry for entry in entries if entry.has_unacknowledged_data]
    _destroy_client_sockets(waiting)
    delete_entries(netlink, waiting)
    return len(waiting) < len(entries)


def _destroy_client_sockets(entries: Collection[NatEntry]) -> None:
    # The kernel finds a socket by its tuple, and a new connection may have reused the tuple of a closed one.
    requests = [destroy_client_socket(entry) for entry in entries if entry.tcp_state in OPEN_TCP_STATES]
    if requests:
        with Netlink(NETLINK_SOCK_DIAG) as sockets:
            sockets.run_collecting_errors(requests)
