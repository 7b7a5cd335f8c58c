"""Check whether a container sends its external traffic through weave. A Docker container often uses `docker0`."""

from contextlib import ExitStack

from weave.api.control import ContainerAttachment
from weave.errors import WeaveError
from weave.model.addresses import IPAddress
from weave.net.host.inspection import link_by_index
from weave.net.host.namespace import namespace, run_in_each_netns
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink
from weave.netlink.messages import get_route
from weave.netlink.replies import NetworkDevice, read_route
from weave.system.daemon.resources import raise_if_out_of_resources

ROUTE_CHECK_INTERVAL_S = 5.0
"""How long a caller may cache the result. A backend whose default route leaves weave is unreachable for that long."""


async def routes_through_weave(attachment: ContainerAttachment, destination: IPAddress) -> bool:
    """Return whether the container's route to `destination` uses this attachment; False if the lookup fails."""
    device = await find_output_device(attachment, get_route(destination))
    return device is not None and device.name == attachment.interface


async def find_output_device(attachment: ContainerAttachment, lookup: Message) -> NetworkDevice | None:
    """Return the device that a route lookup in the container selects; None if the lookup fails.

    Raise `OutOfResources` if the router cannot run the lookup.
    """

    def look_up(_index: int, _cleanup: ExitStack) -> NetworkDevice | None:
        with Netlink() as netlink:
            route = read_route(netlink.query(lookup, "look up a route"))
            return None if route is None else link_by_index(netlink, route.ifindex)

    if attachment.netns is None:
        return None
    try:
        with namespace(attachment.netns) as descriptor:
            (result,) = await run_in_each_netns([descriptor], look_up)
        if isinstance(result, WeaveError):
            raise result
    except WeaveError as exc:
        raise_if_out_of_resources(exc)
        return None
    return result
