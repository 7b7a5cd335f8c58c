"""The interface of the two methods by which a host attracts the traffic of a VIP: ARP and NDP, or BGP."""

from typing import Protocol

from weave.model.addresses import IPAddress
from weave.traffic.vip.core.election import VipRequest
from weave.traffic.vip.core.reasons import IneligibilityReason


class Announcer(Protocol):
    """Announces the VIPs that the lifecycle assigns to it."""

    @property
    def announced_vips(self) -> frozenset[IPAddress]:
        """Return the VIPs that are announced now."""

    def ineligibility_reason(self, vip: IPAddress, request: VipRequest, /) -> IneligibilityReason | None:
        """Return why this announcer cannot announce a VIP; `NO_INTERFACE` leaves the VIP to the next announcer."""

    def announce(self, vip: IPAddress) -> None:
        """Start attracting the traffic of a VIP; raise `EnvironmentFailure` if that fails."""

    def withdraw(self, vip: IPAddress) -> None:
        """Stop attracting the traffic of a VIP, if it is announced; raise `EnvironmentFailure` if that fails."""
