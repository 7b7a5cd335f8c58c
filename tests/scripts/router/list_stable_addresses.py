"""Print the addresses of this namespace, the most stable first."""

from weave.net.host.inspection import addresses_most_stable_first
from weave.netlink.connection import Netlink

with Netlink() as netlink:
    print(*addresses_most_stable_first(netlink, ()))
