"""Keep the conntrack entries of TCP connections valid while the flow cache forwards their packets.

Conntrack sees only one packet per second of a cached connection. That packet is outside the tracked TCP window, so it
would be INVALID. Like nftables' flowtable, this module disables the window check for the cached connections only.

The module also clears two conntrack flags. A stale "highest ACK" flag would make conntrack reject a valid RST after
2 GiB. A stale "unacknowledged data" flag would make conntrack expire an idle connection after five minutes.

A connection without a conntrack entry needs no change, because conntrack does not check the window of a connection that
it picks up midstream.
"""

import errno
from collections.abc import Sequence
from pathlib import Path

from weave.features.flows.cache.state import BridgedFlow
from weave.model.protocols import IPPROTO_TCP
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.netfilter import conntrack

ESTABLISHED_TIMEOUT = Path("/proc/sys/net/netfilter/nf_conntrack_tcp_timeout_established")
_PURPOSE = "update the conntrack entry of a cached connection"


def require_conntrack_netlink(netfilter: Netlink) -> None:
    """Raise `NetlinkFailure` if the kernel has no netlink interface for conntrack."""
    _get_entry(
        netfilter, (bytes(4), bytes(4), IPPROTO_TCP, 0, 0), "use conntrack over netlink (module nf_conntrack_netlink)"
    )


def set_tcp_liberal(netfilter: Netlink, flows: Sequence[BridgedFlow]) -> None:
    """Disable conntrack's TCP window check for these flows.

    Also clear the "highest ACK" and "unacknowledged data" flags of their conntrack entries.
    """
    _update_entries(
        netfilter, [conntrack.set_tcp_liberal(flow.five_tuple) for flow in flows if flow.protocol == IPPROTO_TCP]
    )


def restore_conntrack_timeouts(netfilter: Netlink, flows: Sequence[BridgedFlow]) -> None:
    """Reset the conntrack timeout of the established TCP connections among `flows`, after they leave the cache."""
    established = [
        flow
        for flow in flows
        if flow.protocol == IPPROTO_TCP
        and conntrack.is_tcp_established(_get_entry(netfilter, flow.five_tuple, _PURPOSE))
    ]
    if established:
        seconds = int(ESTABLISHED_TIMEOUT.read_text(encoding="ascii"))
        _update_entries(netfilter, [conntrack.set_timeout(flow.five_tuple, seconds) for flow in established])


def _get_entry(netfilter: Netlink, connection: conntrack.FiveTuple, purpose: str) -> bytes:
    """Return the conntrack entry of a connection; empty if the connection is not tracked."""
    try:
        return netfilter.query(conntrack.get_entry(connection), purpose)
    except NetlinkFailure as exc:
        if exc.code != errno.ENOENT:
            raise
        return b""


def _update_entries(netfilter: Netlink, messages: Sequence[Message]) -> None:
    for error in netfilter.run_collecting_errors(messages):
        if error.code != errno.ENOENT:
            raise NetlinkFailure(_PURPOSE, error.code, error.reason)
