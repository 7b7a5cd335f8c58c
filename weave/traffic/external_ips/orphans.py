"""Replace the conntrack entries of orphans with DNAT entries when their VIP moves to this host.

An orphan is a reply whose ingress host is not known (see `ruleset`). conntrack takes its backend for the client, so the
real client's packets are in the reply direction, where a SYN is invalid. A host that does not get the client's packets
does not see the connection end either. Once that host got the VIP, it would drop each new connection from the same
client port until the entry expired. A DNAT entry keeps the backend of an open connection, and admits a new SYN.
"""

from collections.abc import Callable, Collection, Iterable, Mapping

import trio

from weave.errors import WeaveError
from weave.model.addresses import IPAddress
from weave.model.protocols import IPPROTO_TCP
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.conntrack import StaleEntryFilter
from weave.system.reconciler import Reconciler
from weave.traffic.balancing.pools import BackendAddress, Frontend
from weave.traffic.vip.connections.conntrack import swap_entry_directions

BackendsByFrontend = Mapping[Frontend, Collection[BackendAddress]]


def build_orphan_filter(backends_by_frontend: BackendsByFrontend, vips: frozenset[IPAddress]) -> StaleEntryFilter:
    """Return the test for the entries that SNAT a backend to its frontend on one of these VIPs."""
    frontends: dict[tuple[IPAddress, IPAddress], list[Frontend]] = {}
    for frontend, backends in backends_by_frontend.items():
        for backend in backends:
            frontends.setdefault((frontend.address, backend.address), []).append(frontend)

    def is_orphan(entry: NatEntry) -> bool:
        if entry.protocol != IPPROTO_TCP or entry.zone or entry.snat_address not in vips:
            return False
        source = Frontend(entry.snat_address, "tcp", entry.snat_port)
        return any(frontend.includes(source) for frontend in frontends.get((source.address, entry.client_address), ()))

    return StaleEntryFilter(is_orphan, vips, has_dnat=False)


class OrphanEntryConverter:
    """Scans conntrack for the orphans of the VIPs that move to this host, and retries on failure."""

    def __init__(self, list_backends: Callable[[], BackendsByFrontend]) -> None:
        self._list_backends = list_backends
        self._pending_vips: set[IPAddress] = set()
        self.reconciler = Reconciler(
            "vip-orphans", self._convert, impact="some new connections to external IPs may time out"
        )

    def request_scan(self, vips: Iterable[IPAddress]) -> None:
        """Convert the entries of VIPs whose packets this host is about to receive."""
        self._pending_vips.update(vips)
        if self._pending_vips:
            self.reconciler.trigger()

    async def _convert(self) -> None:
        backends = self._list_backends()
        vips = frozenset(frontend.address for frontend in backends) & self._pending_vips
        self._pending_vips = set()
        if not vips:
            return
        try:
            orphans = build_orphan_filter(backends, vips)
            await trio.to_thread.run_sync(swap_entry_directions, orphans, abandon_on_cancel=True)
        except WeaveError:
            self._pending_vips |= vips
            raise
