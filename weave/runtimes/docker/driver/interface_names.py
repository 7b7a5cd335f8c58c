"""Name a container's interface, and wait until Docker takes it from the host.

A driver chooses only a prefix, and Docker appends the first free number, starting at 0. If the requested name does not
end in 0, the driver renames the interface afterwards.
"""

import errno
import logging

import trio

from weave.api.control import DEFAULT_INTERFACE
from weave.logs import fields
from weave.net.containers.veth import find_link
from weave.net.host.inspection import list_links
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_ROUTE, RTNLGRP_LINK
from weave.netlink.listener import discard_notifications, listen

log = logging.getLogger("weave.docker")

NAME_OPTION = "com.docker.network.endpoint.ifname"
"""The endpoint option of Docker 28 behind `interface_name` in a Compose file."""
MIN_CHECK_INTERVAL_S = 0.005
"""Limits the wake-ups while many containers start, because each waits for the notifications of all links."""


def choose_interface_name(requested: str, endpoint: str, number: int, *, is_running: bool) -> tuple[str, str]:
    """Return the name of a container's new interface, and the name prefix to pass to Docker.

    `number` is the number of weave interfaces that the container already has.
    """
    unique = f"{DEFAULT_INTERFACE}-{endpoint[:4]}-"
    if requested:
        return requested, requested[:-1] if requested[1:].endswith("0") else unique
    prefix = unique if is_running else DEFAULT_INTERFACE + ("" if number == 0 else chr(ord("a") + number))
    return f"{prefix}0", prefix


def interface_exists(name: str) -> bool:
    """Return whether the thread's network namespace has an interface with this name."""
    with Netlink() as inside:
        return find_link(inside, name) is not None


async def wait_until_gone_from_host(name: str) -> None:
    """Wait until the host has no interface with this name: it was moved, renamed or deleted."""
    with listen(NETLINK_ROUTE, (RTNLGRP_LINK,)) as listener:  # before the first check, so that no change is missed
        while interface_exists(name):
            await trio.sleep(MIN_CHECK_INTERVAL_S)
            await trio.lowlevel.wait_readable(listener)
            discard_notifications(listener)


def rename_interface(mac: str, name: str) -> None:
    """Rename the interface with this MAC in the thread's network namespace, if Docker has already brought it up."""
    with Netlink() as inside:
        link = next((link for link in list_links(inside) if link.mac == mac.lower() and link.is_up), None)
        if link is None or find_link(inside, name) is not None:
            return
        try:
            inside.run([messages.rename_link(link.index, name)], f"rename {link.name} to {name}")
        except NetlinkFailure as exc:
            if exc.code != errno.EBUSY:
                raise
            inside.run([messages.add_altname(link.index, name)], f"add the alternative name {name} to {link.name}")
            log.warning(
                "the requested interface name was added only as an altname, because Linux before 6.2 "
                "cannot rename an interface that is up; choose a name that ends in 0, which Docker can set",
                extra=fields(interface=link.name, name=name),
            )
