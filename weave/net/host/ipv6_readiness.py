"""Wait until the kernel accepts packets for new IPv6 addresses.

Even with IFA_F_NODAD, the kernel joins an address's solicited-node group and then adds its local route from a work
queue, which waits for the rtnl lock. Until then the address is already a valid source, but neighbour discovery fails.
On a busy host, the first connection would stall for a second.
"""

import errno
import logging
from collections.abc import Iterable

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress, IPInterface
from weave.net import limits
from weave.net.host.namespace import run_in_netns
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.replies import is_local_route
from weave.system.concurrency import poll_until

log = logging.getLogger("weave.net")


async def wait_for_local_routes(netns_fd: int | None, addresses: Iterable[IPInterface]) -> None:
    """Wait until each IPv6 address has its local route in a network namespace (None: the current namespace).

    The addresses are already configured, so the wait ignores cancellation, and only logs a timeout or an error.
    """
    ips = [address.ip for address in addresses if address.version == 6]
    if not ips:
        return
    try:
        with run_in_netns(netns_fd, Netlink) as netlink, trio.fail_after(limits.LOCAL_ROUTE_DEADLINE_S, shield=True):
            await poll_until(lambda: not any(_is_pending(netlink, ip) for ip in ips), limits.LOCAL_ROUTE_POLL_S)
    except (trio.TooSlowError, EnvironmentFailure) as exc:
        log.warning(
            "cannot confirm the local routes of new IPv6 addresses; their first packets may be lost",
            extra=fields(addresses=",".join(map(str, ips)), reason=str(exc) or "timeout"),
        )


def _is_pending(netlink: Netlink, ip: IPAddress) -> bool:
    try:
        return not is_local_route(netlink.query(messages.get_route(ip), f"look up the route to {ip}"))
    except NetlinkFailure as exc:
        if exc.code == errno.ENETUNREACH:  # the interface is down or was removed
            return False
        raise
