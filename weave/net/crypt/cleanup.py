"""Removes the encrypted links that a previous router process left in the kernel.

This module is separate from `weave.net.crypt.service`, so that a router without encryption can clean up without
importing the code for encrypted links.
"""

from collections.abc import Callable, Iterable
from contextlib import closing, suppress

from weave.errors import EnvironmentFailure
from weave.net.firewall.tables import nftables_for_netns
from weave.net.host.namespace import run_in_netns
from weave.net.ipsec.kernel import Ipsec
from weave.net.model import DatapathConfig
from weave.net.wireguard.device import WireGuardDeviceManager
from weave.netlink.connection import Netlink
from weave.nft.hooks import LINKS
from weave.nft.managed import ManagedTable
from weave.nft.table import Table


def encrypted_vxlan_filter_table(desired: Callable[[], Iterable[Table] | None], netns: int | None) -> ManagedTable:
    """Return the reconciler for the nftables table `weave_links`, which restricts VXLAN to encrypted tunnels."""
    return ManagedTable(
        "encrypted-links",
        (LINKS,),
        desired,
        impact="VXLAN is not restricted to encrypted tunnels",
        kernel=nftables_for_netns(netns),
    )


async def wipe_links(config: DatapathConfig, *, netns: int | None = None) -> None:
    """Remove the nftables table, the IPsec policies and associations, and the WireGuard device."""
    with (
        run_in_netns(netns, Netlink) as netlink,
        suppress(EnvironmentFailure),
        closing(WireGuardDeviceManager(config, 0, netlink, netns)) as wireguard,
    ):
        wireguard.delete_device()
    with suppress(EnvironmentFailure), closing(Ipsec(netns)) as ipsec:  # a kernel without IPsec has nothing to remove
        ipsec.wipe()
    await encrypted_vxlan_filter_table(tuple, netns).apply()
