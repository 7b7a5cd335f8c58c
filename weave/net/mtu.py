"""Choose the MTU of the overlay network: the largest MTU that all hosts support. No I/O.

Hosts differ in their underlay MTU and in their encryption overhead, and a host silently drops a frame that is too
large. So every host announces the MTU that it supports, and all hosts use the lowest. The MTU is lowered at once, but
raised only after a hold-down time. Otherwise a flapping host would resize all container interfaces each time.
"""

from collections.abc import Mapping
from math import inf

from weave.model.names import PeerName
from weave.net import limits


class SegmentMtu:
    """Selects this host's overlay MTU from the MTUs that the peers support."""

    def __init__(self, own: int, *, present: int, floor: int) -> None:
        """Start with the bridge's MTU (`present`) as the overlay MTU, capped at the MTU this host supports (`own`).

        Peers cannot lower the overlay MTU below `floor`.
        """
        self.own = own
        self.value = min(own, present)
        self.weakest: PeerName | None = None
        """The peer that supports the lowest MTU, if that MTU is lower than this host's."""
        self._min_mtu = min(floor, own)
        self._peer_mtus: dict[PeerName, int] = {}
        self._increase_mtu_at = inf

    def update(self, claims: Mapping[PeerName, int], now: float) -> int:
        """Record the MTU that each reachable peer supports (`claims`); return the overlay MTU to use now."""
        self._peer_mtus = dict(claims)
        below = sorted((claim, peer) for peer, claim in claims.items() if claim < self.own)
        self.weakest = below[0][1] if below else None
        least = max(self._min_mtu, below[0][0]) if below else self.own
        if least <= self.value:
            self.value = least
            self._increase_mtu_at = inf
        elif self._increase_mtu_at == inf:
            self._increase_mtu_at = now + limits.MTU_RAISE_S
        elif self._increase_mtu_at <= now:
            self.value = least
            self._increase_mtu_at = inf
        return self.value

    def deadline(self) -> float:
        """Return the time at which `update` must be called to raise the MTU."""
        return self._increase_mtu_at

    def explain(self, names: Mapping[PeerName, str], now: float) -> str:
        """Return why the overlay MTU is below this host's maximum; empty if the MTU is at the maximum."""
        if self.value == self.own:
            return ""
        if self._increase_mtu_at != inf:
            return (
                f"the host that needed it has left; it will be raised in "
                f"{max(0.0, self._increase_mtu_at - now):.0f} s; this host supports {self.own}"
            )
        if self.weakest is None:
            return f"the bridge already had this MTU; this host supports {self.own}"
        name = names.get(self.weakest) or self.weakest
        supported = self._peer_mtus[self.weakest]
        if supported < self.value:
            return f"{name} supports only {supported}, which is too low: large packets do not reach it"
        return f"{name} supports no larger MTU; this host supports {self.own}"


def read_claim(value: object) -> int | None:
    """Decode the MTU that a peer announces; None if it is missing or invalid."""
    if not isinstance(value, int) or isinstance(value, bool):
        return None
    return value if limits.MIN_MTU <= value <= limits.MAX_MTU else None


def new_container_mtu(current_mtu: int, old_overlay_mtu: int, new_overlay_mtu: int) -> int | None:
    """Return a container interface's new MTU after an overlay MTU change; None if the interface keeps its MTU.

    `current_mtu` is the interface's current MTU. The interface gets the new overlay MTU (`new_overlay_mtu`) if
    `current_mtu` exceeds that MTU, or if `current_mtu` equals the old overlay MTU (`old_overlay_mtu`).
    """
    return (
        new_overlay_mtu if current_mtu > new_overlay_mtu or current_mtu == old_overlay_mtu != new_overlay_mtu else None
    )
