"""Print the addresses of this namespace, the most stable first."""

from weave.net.host.inspection import addresses_by_stability
from weave.netlink.connection import Netlink

with Netlink() as netlink:
    print(*addresses_by_stability(netlink, ()))
