"""Keep the subnets that the host's firewall forwards for VIPs across a restart of the router.

A restarted router rewrites its chain in the host's firewall at once, but knows the containers of its VIPs only after
the sync. Until then, it uses the subnets of the previous router process. The runtime copy lasts until a reboot, as do
the nftables tables of the VIPs.
"""

from collections.abc import Awaitable, Callable
from pathlib import Path

from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.model.addresses import IPNetwork, parse_network

KEY = b"subnets"


class ForwardedSubnets:
    """Passes the subnets of VIPs to the host's firewall, and owns their runtime copy."""

    def __init__(
        self, control_socket: Path, update_firewall: Callable[[frozenset[IPNetwork]], Awaitable[None]]
    ) -> None:
        self._tmpfs_store = RuntimeTable[frozenset[IPNetwork]](
            control_socket,
            RuntimeDirectory.TABLES,
            "egress-subnets",
            encode=lambda subnets: " ".join(sorted(map(str, subnets))).encode(),
            decode=lambda text: frozenset(map(parse_network, text.decode().split())),
        )
        self._update_firewall = update_firewall
        self.subnets = frozenset[IPNetwork]()

    async def restore(self) -> None:
        """Pass the subnets of the previous router process to the firewall, before the firewall's first write."""
        self.subnets = next(iter(self._tmpfs_store.read()), frozenset())
        await self._update_firewall(self.subnets)

    async def replace(self, subnets: frozenset[IPNetwork]) -> None:
        """Store the subnets if they have changed, and pass them to the firewall."""
        if subnets != self.subnets:
            if subnets:
                self._tmpfs_store.write(KEY, subnets)
            else:
                self._tmpfs_store.wipe()
            self.subnets = subnets
        await self._update_firewall(subnets)
