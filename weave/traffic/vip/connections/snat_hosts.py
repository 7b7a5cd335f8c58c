"""Reset the masqueraded TCP connections whose SNAT host has lost them, so that their clients reconnect.

After a handover, the backend of a masqueraded connection still replies to the host that did the SNAT. If that host is
switched off or has rebooted, the client gets neither replies nor resets. So the host that has imported the connection
deletes its entry, and the client's next segment gets a reset.

If presence reports the SNAT host as failed, all its connections are reset. If the host reconnects before that, it is
asked which connections it still has.

A client that only receives sends no segment by itself, so it gets an out-of-window ACK, which it must acknowledge.
"""

import logging
from collections.abc import Callable, Mapping, Sequence

import trio

from weave.controllers.component import Component
from weave.controllers.presence.controller import PresenceController
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.netlink.netfilter.conntrack import NatEntry
from weave.system.reconciler import Reconciler
from weave.traffic.vip.connections import conntrack
from weave.traffic.vip.connections.handover import ConnectionHandover, ConntrackThreadRunner, run_sync_in_thread

log = logging.getLogger("weave.vip")

DEBOUNCE_S = 0.5
"""Lets the batches of a handover share one scan."""
RETRY_S = 5.0
"""How often a host that does not answer is asked again."""


class SnatHostMonitor:
    """Watches the hosts on which this host's imported connections depend."""

    def __init__(
        self,
        presence: PresenceController,
        handover: ConnectionHandover,
        hosts_by_address: Callable[[], Mapping[IPAddress, PeerName]],
        run_in_thread: ConntrackThreadRunner = run_sync_in_thread,
    ) -> None:
        """`hosts_by_address` returns the bridge addresses and the underlay addresses of the other hosts."""
        self._presence = presence
        self._handover = handover
        self._read_hosts_by_address = hosts_by_address
        self._run_in_thread = run_in_thread
        self._snat_hosts: dict[IPAddress, PeerName | None] = {}
        """The host of each SNAT address that is in use, if it is known. A host that leaves stays in this map."""
        self._verified_hosts: frozenset[PeerName] = frozenset()
        """The hosts that have stayed connected since they last had all their connections."""
        self._may_have_imports = False
        self._reconciler = Reconciler(
            "vip-snat-hosts",
            self._reset_lost_connections,
            impact="connections that a former VIP owner masquerades may hang",
            debounce_s=DEBOUNCE_S,
        )
        self.component = Component(name="SNAT hosts", tasks=(self._reconciler.run,))
        presence.on_changed.subscribe(self._presence_changed)
        handover.on_masqueraded_connections_imported.subscribe(self._connections_imported)

    def scan(self) -> None:
        """Schedule a scan, because conntrack may have entries that the previous router process has imported."""
        self._may_have_imports = True
        self._reconciler.trigger()

    def _connections_imported(self) -> None:
        self._verified_hosts |= self._presence.current.connected.difference(self._snat_hosts.values())
        self.scan()

    def _presence_changed(self) -> None:
        self._verified_hosts &= self._presence.current.connected
        if not self._verified_hosts.issuperset(self._snat_hosts.values()):
            self.scan()

    async def _reset_lost_connections(self) -> None:
        if not self._may_have_imports:
            return
        entries_by_address: dict[IPAddress, list[NatEntry]] = {}
        for entry in await self._run_in_thread(conntrack.read_imported_snat_entries):
            entries_by_address.setdefault(entry.snat_address, []).append(entry)
        hosts = {**self._snat_hosts, **self._read_hosts_by_address()} if entries_by_address else {}
        self._snat_hosts = {address: hosts.get(address) for address in entries_by_address}
        verified = set(self._presence.current.connected)
        for address, peer in self._snat_hosts.items():
            if peer is None:
                continue
            lost = await self._find_lost_connections(peer, entries_by_address[address])
            if lost is None:
                verified.discard(peer)
                self._reconciler.trigger_at(trio.current_time() + RETRY_S)
            elif lost:
                await self._run_in_thread(conntrack.reset_connections, lost)
                log.warning(
                    "reset connections that their SNAT host no longer forwards",
                    extra=fields(snat_address=address, count=len(lost)),
                )
        self._verified_hosts = self._presence.current.connected & verified

    async def _find_lost_connections(self, peer: PeerName, entries: Sequence[NatEntry]) -> Sequence[NatEntry] | None:
        """Return the connections that a SNAT host no longer forwards; None if the host does not answer."""
        presence = self._presence.current
        if peer in presence.connected:
            return () if peer in self._verified_hosts else await self._handover.find_closed_connections(peer, entries)
        return entries if peer in presence.failed else ()
