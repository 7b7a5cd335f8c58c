"""Remove weave's host firewall rules, and stop serving external IPs, after the router has stopped.

The bridge, the tunnels and the policy rules stay, so running containers keep their connections. `weave-kube
uninstall-node` runs this module, which fails while a router runs.
"""

import sys

import trio

from weave.config.settings import PLACEHOLDER_PEER
from weave.errors import WeaveError
from weave.net.host_firewall.service import HostFirewall
from weave.net.model import DatapathConfig
from weave.net.repairs import DriftRepairLog
from weave.netlink.connection import Netlink
from weave.nft.hooks import HOST_PORTS, VIP_DNAT
from weave.nft.runner import remove
from weave.router.host_lock import host_lock
from weave.traffic.vip.kernel.lan import end_vip_lease


async def uninstall() -> None:
    """Remove weave's host firewall rules and external IPs; raise `WeaveError` if a router runs or rules remain."""
    async with host_lock():
        with Netlink() as netlink:
            end_vip_lease(netlink)  # another load balancer may take over the external IPs
            await remove([VIP_DNAT, HOST_PORTS])
            await HostFirewall(DatapathConfig(PLACEHOLDER_PEER), netlink, None, DriftRepairLog()).wipe()


if __name__ == "__main__":
    try:
        trio.run(uninstall)
    except WeaveError as exc:
        sys.exit(f"weave router: {exc}")
