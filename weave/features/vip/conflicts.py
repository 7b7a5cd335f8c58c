"""Handle address conflicts: another machine answers ARP or NDP for a VIP that this host acquires or owns.

A conflict with a machine outside the mesh makes this host ineligible for `BACKOFF_S`. A conflict with a peer is usually
a handover in progress or a partition of the mesh, so one of the two hosts releases the VIP.
"""

import logging
from collections import Counter
from collections.abc import Callable

import trio

from weave.addresses import IPAddress
from weave.features.vip.claims import VipClaimTable
from weave.features.vip.election import VipClaim, rank_candidates
from weave.features.vip.interfaces import PROBE_TIMEOUT_S, VipLanManager
from weave.features.vip.reasons import IneligibilityCode, IneligibilityReason
from weave.logs import fields
from weave.names import PeerName
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.vip")

FIRST_PROBES = 5
"""The number of address conflict probes before a VIP's first use. A previously owned VIP needs only one probe."""
BACKOFF_S = 30.0
"""How long a host is ineligible after it failed to acquire a VIP, for example because of an address conflict."""
MAX_CONFLICTS = 3
"""How often an owner defends a VIP against an unreachable peer. A peer that yields has done so by then."""


class AddressConflictResolver:
    """Probes VIPs for address conflicts, decides which host yields, and keeps the backoff of each VIP."""

    def __init__(self, me: PeerName, interfaces: VipLanManager, claims: VipClaimTable, election: Reconciler) -> None:
        """`election` is triggered when a backoff starts or ends."""
        self._local_peer = me
        self._interfaces = interfaces
        self._claims = claims
        self._election_reconciler = election
        self._backoffs: dict[IPAddress, tuple[IneligibilityReason, float]] = {}
        """Why this host failed to acquire the VIP, and the end of the backoff."""
        self._conflict_counts = Counter[IPAddress]()
        """How often each VIP has been defended against an unreachable peer since this host acquired the VIP."""

    async def probe_vip_is_free(
        self, vip: IPAddress, is_elected: Callable[[], bool], are_backends_unreachable: Callable[[IPAddress], bool]
    ) -> bool:
        """Probe a VIP by ARP or NDP while this host `is_elected`; return whether no other machine uses the VIP.

        If the reply comes from another weave host, keep probing until that host has released the VIP.
        """
        self._conflict_counts.pop(vip, None)
        remaining = 1 if self._claims.has_had_owner(vip) else FIRST_PROBES
        is_peer_replying = False
        while remaining and is_elected():
            mac = await self._interfaces.probe(vip, with_dad=is_peer_replying and not are_backends_unreachable(vip))
            is_peer_replying = mac is not None
            if mac is None:
                remaining -= 1
            elif self._claims.peer_with_mac(mac) is not None:
                remaining = FIRST_PROBES  # a busy router may miss a probe
                await trio.sleep(PROBE_TIMEOUT_S)
            else:
                self._record_conflict(vip, mac)
                return False
        return not remaining

    def resolve(
        self, vip: IPAddress, mac: str, reachable: frozenset[PeerName], release: Callable[[IPAddress], None]
    ) -> None:
        """Resolve an address conflict for an owned VIP. Between reachable peers, the higher election term wins."""
        peer = self._claims.peer_with_mac(mac)
        if peer is None:
            self._record_conflict(vip, mac)
        elif peer not in reachable and self._must_yield(vip, peer):
            release(vip)
        else:
            self._interfaces.announce(vip)

    def start_backoff(self, vip: IPAddress, reason: IneligibilityReason) -> None:
        """Make this host ineligible for a VIP for `BACKOFF_S`."""
        self._backoffs[vip] = reason, trio.current_time() + BACKOFF_S
        self._election_reconciler.trigger()

    def backoff_reason(self, vip: IPAddress) -> IneligibilityReason | None:
        """Return why the last attempt to acquire a VIP failed; None once the backoff is over."""
        if vip not in self._backoffs:
            return None
        reason, until = self._backoffs[vip]
        is_conflict = reason.code is IneligibilityCode.ADDRESS_CONFLICT
        is_peer = is_conflict and self._claims.peer_with_mac(reason.message_args[0])  # by new gossip
        if trio.current_time() >= until or is_peer:
            del self._backoffs[vip]
            return None
        self._election_reconciler.trigger_at(until)
        return reason

    def forget(self, vip: IPAddress) -> None:
        """Forget a VIP that is no longer requested."""
        self._backoffs.pop(vip, None)
        self._conflict_counts.pop(vip, None)

    def _must_yield(self, vip: IPAddress, peer: PeerName) -> bool:
        """Return whether this host must release a VIP for which an unreachable peer answers too.

        The rendezvous hash decides between two owners. A peer that keeps answering has the VIP as its own address. That
        peer cannot reconnect and report the address until the owner stops answering, and removes its route to the VIP.
        """
        self._conflict_counts[vip] += 1
        both = frozenset({self._local_peer, peer})
        return (
            rank_candidates(vip, dict.fromkeys(both, VipClaim()), both)[0] == peer
            or self._conflict_counts[vip] > MAX_CONFLICTS
        )

    def _record_conflict(self, vip: IPAddress, mac: str) -> None:
        log.warning("address conflict: another machine on the LAN is using a VIP", extra=fields(address=vip, mac=mac))
        self.start_backoff(vip, IneligibilityReason(IneligibilityCode.ADDRESS_CONFLICT, (mac,)))
