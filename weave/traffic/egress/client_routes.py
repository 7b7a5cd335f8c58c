"""Program the routes by which the owner of an egress IP returns replies to containers. All functions block briefly.

The bridge may have no address in a container's subnet: the subnet is full or outside the range, or its free addresses
belong to an unreachable host. A host route needs no address, so a failover never waits for IPAM:

    ip route add CONTAINER_IP dev weave metric 6790
"""

import errno
from collections.abc import Collection

from weave.model.addresses import IPAddress, ip_network
from weave.net.host.sysctl import enabled_ip_versions
from weave.netlink import constants as nl
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.replies import read_route

METRIC = 6790
"""The metric distinguishes these routes from all other host routes of the bridge."""
_OPTIONS = {"priority": METRIC}


def read_host_routes(bridge_index: int) -> set[IPAddress]:
    """Return the destinations of the bridge's host routes, which include those of the previous router process."""
    with Netlink() as netlink:
        return {
            route.destination.network_address
            for version in enabled_ip_versions()
            for route in map(read_route, netlink.dump(messages.dump_routes(version), "list routes"))
            if route is not None
            and (route.table, route.ifindex, route.destination.num_addresses) == (nl.RT_TABLE_MAIN, bridge_index, 1)
        }


def sync_client_routes(bridge_index: int, desired: Collection[IPAddress], obsolete: Collection[IPAddress]) -> None:
    """Add the missing routes to the `desired` container IPs, and delete weave's routes to the `obsolete` IPs."""
    deletions = [messages.delete_route(bridge_index, ip_network(ip), None, _OPTIONS) for ip in obsolete]
    additions = [messages.add_route(bridge_index, ip_network(ip), None, _OPTIONS) for ip in desired]
    with Netlink() as netlink:
        for error in netlink.run_collecting_errors([*deletions, *additions]):
            if error.code not in (errno.EEXIST, errno.ESRCH):
                raise NetlinkFailure("update the routes to the containers of egress IPs", error.code, error.reason)
