"""Route a container's default traffic through a given interface, which may belong to another CNI plugin.

The existing default routes stay with a higher metric, as the fallback for when the interface is removed.
"""

import errno
from collections.abc import Sequence
from pathlib import Path

from weave.errors import LocalError
from weave.model.addresses import EVERYWHERE, IPAddress
from weave.net.containers.default_route import replace_default_route
from weave.net.containers.veth import find_link
from weave.net.host.namespace import namespace, run_in_netns_async
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure


async def use_gateways(netns: Path, interface: str, gateways: Sequence[IPAddress]) -> None:
    """For each gateway, replace the default route of its address family with a route through this interface."""
    with namespace(netns) as descriptor:
        await run_in_netns_async(descriptor, lambda _: _replace_default_routes(interface, gateways))


def _replace_default_routes(interface: str, gateways: Sequence[IPAddress]) -> None:
    with Netlink() as inside:
        link = find_link(inside, interface)
        if link is None:
            raise LocalError(f"cannot set the default gateway: the container has no interface {interface}")
        for gateway in gateways:
            route = messages.add_route(link.index, EVERYWHERE[gateway.version], gateway)
            try:
                replace_default_route(inside, route, gateway.version, interface)
            except NetlinkFailure as exc:
                if exc.code == errno.ENETUNREACH:
                    raise LocalError(
                        f"the default gateway {gateway} is in no subnet of {interface}; choose a gateway "
                        "inside one of the interface's subnets"
                    ) from exc
                raise
