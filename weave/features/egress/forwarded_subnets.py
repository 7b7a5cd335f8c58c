"""Keep the subnets that the host's firewall forwards for egress IPs across a restart of the router.

A restarted router rewrites its chain in the host's firewall at once, but knows the clients of its egress IPs only after
the sync. Until then, it uses the subnets of the previous router process. The runtime copy lasts until a reboot, as do
the egress tables and the routes to the clients.
"""

from collections.abc import Awaitable, Callable
from pathlib import Path

from weave.addresses import IPNetwork, parse_network
from weave.controllers import mirrored_store
from weave.controllers.containers.runtime_copies import ChecksummedFileStore

DIRECTORY = f"{mirrored_store.DIRECTORY}/egress-subnets"
KEY = b"subnets"


class ForwardedSubnets:
    """Passes the subnets of egress clients to the host's firewall, and owns their runtime copy."""

    def __init__(
        self, control_socket: Path, update_firewall: Callable[[frozenset[IPNetwork]], Awaitable[None]]
    ) -> None:
        self._tmpfs_store = ChecksummedFileStore(control_socket, DIRECTORY)
        self._update_firewall = update_firewall
        self._stored_subnets = frozenset[IPNetwork]()

    async def restore(self) -> None:
        """Pass the subnets of the previous router process to the firewall, before the firewall's first write."""
        self._stored_subnets = frozenset(
            parse_network(subnet) for copy in self._tmpfs_store.read() for subnet in copy.decode().split()
        )
        await self._update_firewall(self._stored_subnets)

    async def replace(self, subnets: frozenset[IPNetwork]) -> None:
        """Store the subnets if they have changed, and pass them to the firewall."""
        if subnets != self._stored_subnets:
            if subnets:
                self._tmpfs_store.write(KEY, " ".join(sorted(map(str, subnets))).encode())
            else:
                self._tmpfs_store.wipe()
            self._stored_subnets = subnets
        await self._update_firewall(subnets)
