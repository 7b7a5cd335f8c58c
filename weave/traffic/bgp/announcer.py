"""The BGP announcer: the VIPs outside this host's subnets, which each host with a backend advertises."""

from collections.abc import Callable, Collection
from typing import Protocol

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.system.concurrency import poll_until
from weave.traffic.bgp.anycast import AnycastAddressTracker
from weave.traffic.vip.core.election import VipRequest
from weave.traffic.vip.core.reasons import NO_INTERFACE, IneligibilityReason


class VipClaims(Protocol):
    """The interface through which the announcer reads the VIP election."""

    def cordoned_hosts(self, vip: IPAddress) -> frozenset[PeerName]:
        """Return the hosts that serve a VIP only if no other host can."""

    async def wait_until_claims_published(self) -> None:
        """Wait until this host has published a claim for each requested VIP."""


class BgpAnnouncer:
    """Selects the VIPs for the speaker, which polls them. Implements `Announcer` and `VipSource`."""

    def __init__(
        self,
        me: PeerName,
        claims: VipClaims,
        anycast: AnycastAddressTracker,
        *,
        vips_with_backend: Callable[[Collection[IPAddress]], frozenset[IPAddress]],
        are_rules_up_to_date: Callable[[], bool],
        is_drained: Callable[[], bool],
    ) -> None:
        """`vips_with_backend` returns the VIPs that have a backend on this host, whose containers have these IPs."""
        self.announced_vips: frozenset[IPAddress] = frozenset()
        self._local_peer = me
        self._claims = claims
        self._anycast = anycast
        self._vips_with_backend = vips_with_backend
        self._are_rules_up_to_date = are_rules_up_to_date
        self._is_drained = is_drained

    def ineligibility_reason(self, _vip: IPAddress, request: VipRequest, /) -> IneligibilityReason | None:
        """Return a reason if a VIP needs a single owner, as an egress IP does."""
        return None if request.allows_bgp else NO_INTERFACE

    def announce(self, vip: IPAddress) -> None:
        """Advertise a VIP while it has a local backend."""
        self.announced_vips |= {vip}

    def withdraw(self, vip: IPAddress) -> None:
        """Stop advertising a VIP."""
        self.announced_vips -= {vip}

    def advertised_vips(self, local_containers: Collection[IPAddress]) -> frozenset[IPAddress]:
        """Return the announced VIPs that have a local backend, except those that a cordoned host leaves to others."""
        return self.announced_vips & self._vips_with_backend(local_containers) - self._yielded_vips()

    def draining_vips(self, local_containers: Collection[IPAddress]) -> frozenset[IPAddress]:
        """Return the VIPs with a local backend whose routes stay only until another host advertises them."""
        if self._is_drained():
            return self._vips_with_backend(local_containers)
        yielded = self._yielded_vips()
        return yielded and yielded & self._vips_with_backend(local_containers)

    async def wait_until_ready(self) -> None:
        """Wait until `advertised_vips` reflects all currently requested VIPs."""
        await self._claims.wait_until_claims_published()
        await poll_until(self._are_rules_up_to_date)

    def _yielded_vips(self) -> frozenset[IPAddress]:
        """Return the VIPs for which this host is cordoned, while a host that is not cordoned advertises them."""
        return frozenset(
            vip
            for vip in self.announced_vips
            if self._local_peer in (cordoned := self._claims.cordoned_hosts(vip))
            and self._anycast.other_advertisers(vip) - cordoned
        )
