"""Delete stale conntrack entries of connections that moved to another VIP owner in a failover.

While another host owns a VIP, this host's conntrack entries keep outdated TCP sequence numbers. If the VIP failed back,
the kernel would drop the packets of these connections as out of window. Once an entry is deleted, conntrack picks the
connection up midstream.
"""

import logging
from collections.abc import Collection, Mapping, Sequence
from socket import IPPROTO_TCP

import trio

from weave.addresses import IPAddress
from weave.errors import WeaveError
from weave.logs import fields
from weave.names import PeerName
from weave.netlink.connection import Netlink
from weave.netlink.conntrack import NatEntry
from weave.netlink.constants import NETLINK_NETFILTER
from weave.nft.conntrack import delete_entries, list_entries

log = logging.getLogger("weave.vip")
Owners = Mapping[IPAddress, PeerName | None]


class StaleConnections:
    """Tracks this host's conntrack entries for VIPs that other hosts own."""

    def __init__(self, me: PeerName) -> None:
        self._me = me
        self._owners: Owners = {}
        """The most recent owner of each VIP."""
        self._tracked: dict[IPAddress, Sequence[NatEntry]] = {}

    def is_current(self, owners: Owners) -> bool:
        """Return whether the VIP owners are unchanged since the last `update`."""
        return self._with_last_owner(owners) == self._owners

    async def update(self, owners: Owners) -> None:
        """Delete stale conntrack entries after VIPs have changed their owners.

        When a VIP moves to another host, this host notes its own conntrack entries for the VIP. It deletes those
        entries when the VIP moves again, because they are stale by then.
        """
        before, self._owners = self._owners, self._with_last_owner(owners)
        moved = {address for address, owner in self._owners.items() if owner != before.get(address)}
        moved_again = {address for address in moved if before.get(address) not in (None, self._me)}
        moved_away = {address for address in moved - moved_again if self._owners[address] != self._me}
        stale = [each for address in moved_again for each in self._tracked.get(address, ())]
        self._tracked = {
            address: found
            for address, found in self._tracked.items()
            if address in self._owners and address not in moved_again
        }
        try:
            if stale:
                await trio.to_thread.run_sync(_delete_entries, stale)
            if moved_away:
                self._tracked |= await trio.to_thread.run_sync(_connections_to, moved_away)
        except WeaveError as exc:
            log.warning(
                "cannot update conntrack; open connections to a VIP may stall at its next failover",
                extra=fields(reason=exc),
            )

    def _with_last_owner(self, owners: Owners) -> Owners:
        return {address: owner or self._owners.get(address) for address, owner in owners.items()}


def _connections_to(addresses: Collection[IPAddress]) -> dict[IPAddress, Sequence[NatEntry]]:
    found: dict[IPAddress, list[NatEntry]] = {}
    with Netlink(NETLINK_NETFILTER) as netlink:
        for each in list_entries(netlink, dnat_only=True):
            if each.protocol == IPPROTO_TCP and each.address in addresses:
                found.setdefault(each.address, []).append(each)
    return dict(found)


def _delete_entries(connections: Sequence[NatEntry]) -> None:
    with Netlink(NETLINK_NETFILTER) as netlink:
        delete_entries(netlink, connections)
