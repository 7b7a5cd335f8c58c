"""Move a link from plain VXLAN to encryption without an outage, in a cluster without a password. No I/O.

    plain ── both ends encrypt ──> migrating ── a tunnel or the sleeve answers ──> draining ── DRAIN_S ──> encrypted
                                       └─────────────────────── MIGRATION_S ────────────────────────────────┘

A migrating link still sends plain VXLAN. A draining link only accepts it, because the two ends do not switch at once.
Only a link that was plain can migrate, so a failed or blocked tunnel never causes a fallback to plaintext.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from math import inf

from weave.api.report import MODE_VXLAN, LinkCondition
from weave.controllers.links.underlay import LinkDecision
from weave.model.addresses import IPAddress
from weave.model.names import PeerName

MIGRATION_S = 60.0
"""The longest time for which a link stays plain. The first key exchange and probes take a few seconds."""
DRAIN_S = 5.0
"""The other end has verified the new path within a few probes."""


class PlainLinkMigration:
    """Tracks the underlay addresses of the links that are plain because one end did not encrypt."""

    def __init__(self, adopted: Iterable[IPAddress]) -> None:
        """`adopted` are the VTEPs to which the previous router process sent plain VXLAN."""
        self.migrating_peers: frozenset[PeerName] = frozenset()
        self._expires_at = dict.fromkeys(adopted, inf)
        self._draining: set[IPAddress] = set()
        self._adopted = set(self._expires_at)
        """The adopted VTEPs whose peer is still unknown."""

    @property
    def sources(self) -> set[IPAddress]:
        """Return the addresses from which plain VXLAN is accepted."""
        return set(self._expires_at)

    @property
    def destinations(self) -> set[IPAddress]:
        """Return the addresses to which plain VXLAN may be sent."""
        return self._expires_at.keys() - self._draining

    def deadline(self) -> float:
        """Return the time at which `apply` must be called again."""
        return min(self._expires_at.values(), default=inf)

    def retain_adopted(self, vteps: Collection[IPAddress]) -> None:
        """Forget the adopted VTEPs that have no link, and that are not in `vteps`."""
        for address in self._adopted.difference(vteps):
            self._adopted.remove(address)
            del self._expires_at[address]

    def apply(
        self,
        links: Sequence[LinkDecision],
        plain_peers: Collection[PeerName],
        sleeve_sessions: Collection[PeerName],
        now: float,
    ) -> list[LinkDecision]:
        """Return the links, with the plain VTEP of each migrating link. `plain_peers` do not encrypt."""
        self._adopted.difference_update(link.underlay_address for link in links)
        expires_at = dict.fromkeys(self._adopted, inf)
        draining, migrating = set(), set()
        for link in links:
            address = link.underlay_address
            if link.peer in plain_peers:
                if link.vtep is not None:
                    expires_at[link.vtep] = inf
                continue
            if address is None or link.mode == MODE_VXLAN or self._expires_at.get(address, now) <= now:
                continue
            if link.vtep is not None or link.peer in sleeve_sessions or address in self._draining:
                expires_at[address] = min(self._expires_at[address], now + DRAIN_S)
                draining.add(address)
            else:
                expires_at[address] = min(self._expires_at[address], now + MIGRATION_S)
                migrating.add(link.peer)
        self._expires_at, self._draining, self.migrating_peers = expires_at, draining, frozenset(migrating)
        return [_keep_plain(link) if link.peer in migrating else link for link in links]


def _keep_plain(link: LinkDecision) -> LinkDecision:
    return replace(
        link,
        vtep=link.underlay_address,
        reason=f"traffic stays unencrypted for at most {MIGRATION_S:g} s, until a tunnel answers; {link.reason}",
        reason_codes=(*link.reason_codes, LinkCondition.KERNEL_PATH_KEPT),
    )
