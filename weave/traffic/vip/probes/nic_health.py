"""Detect that the NIC of an owned VIP has lost the LAN but kept its carrier, as when its VLAN is removed.

If the mesh runs on another NIC, the owner stays reachable, and vetoes every failover (`failover`). The standby cannot
overrule the veto, because the standby's own side of the LAN may be the broken one. So a standby's suspicion makes the
owner test its NIC. The NIC is *disconnected* if all of this holds:

* no eligible peer gets a reply from the VIP;
* the NIC gets no reply from any neighbour: the eligible peers, and the entries of the kernel's neighbour table;
* an eligible peer gets a reply from one of these neighbours.

The owner then becomes ineligible, and releases the VIP before another host acquires it. So the VIP never has two
owners.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from typing import Protocol

import trio

from weave.controllers.rpc import call_all_hosts
from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler
from weave.traffic.vip.core.claims import VipClaimTable
from weave.traffic.vip.core.election import rank_candidates
from weave.traffic.vip.core.eligibility import Nic
from weave.traffic.vip.core.reasons import IneligibilityCode, IneligibilityReason
from weave.traffic.vip.layer2 import MAX_NEIGHBOURS
from weave.traffic.vip.limits import MAX_WITNESSES
from weave.traffic.vip.probes.witnesses import ProbeResponse

log = logging.getLogger("weave.vip")

CHECK_INTERVAL_S = 2.0
"""The time between two tests of a NIC that stays suspected or disconnected."""
CONFIRM_TIMEOUT_S = 0.4
"""How long a test waits for the probe results of other peers."""


class NeighbourProber(Protocol):
    """The interface through which the monitor reads and probes this host's LANs."""

    def nic(self, vip: IPAddress) -> Nic | None:
        """Return the NIC in the subnet of an address, if there is one."""

    def list_neighbours(self, nic: Nic) -> list[IPAddress]:
        """Return the addresses in the kernel's neighbour table of a NIC."""

    async def is_any_address_answered(self, nic: Nic, addresses: Sequence[IPAddress]) -> bool:
        """Return whether any of these addresses answers ARP or NDP on a NIC."""


@dataclass(frozen=True, slots=True)
class _Disconnection:
    vip: IPAddress
    """The VIP whose standby raised the suspicion."""
    neighbours: Sequence[IPAddress]
    """The neighbours that did not answer."""


class NicHealthMonitor:
    """Tests the NICs of suspected VIPs, and retests a disconnected NIC until it recovers."""

    def __init__(
        self,
        prober: NeighbourProber,
        claims: VipClaimTable,
        other_reachable_peers: Callable[[], frozenset[PeerName]],
        request_probe: Callable[[PeerName, IPAddress], Awaitable[ProbeResponse]],
        on_changed: Callable[[], None],
    ) -> None:
        """`request_probe` has a peer probe an address. `on_changed` is called when a NIC fails or recovers."""
        self._prober = prober
        self._claims = claims
        self._other_reachable_peers = other_reachable_peers
        self._request_probe = request_probe
        self._on_changed = on_changed
        self._suspected_vips: dict[Nic, IPAddress] = {}
        self._disconnections: dict[Nic, _Disconnection] = {}
        self._next_check_at = 0.0
        self.reconciler = Reconciler(
            "vip-nic-health", self._check_nics, impact="VIPs may not fail over from a NIC that has lost the LAN"
        )

    def suspect(self, vip: IPAddress) -> None:
        """Schedule a test of the NIC of a VIP that a peer has asked about, if this host owns the VIP."""
        if self._claims.local_claim(vip).is_owner and (nic := self._prober.nic(vip)) is not None:
            self._suspected_vips[nic] = vip
            self.reconciler.trigger_at(self._next_check_at)

    def ineligibility_reason(self, nic: Nic) -> IneligibilityReason | None:
        """Return a reason if a NIC is disconnected."""
        if nic not in self._disconnections:
            return None
        return IneligibilityReason(IneligibilityCode.NIC_DISCONNECTED, (nic.ifname,))

    async def _check_nics(self) -> None:
        suspected, self._suspected_vips = self._suspected_vips, {}
        if not (suspected or self._disconnections):
            return
        self._next_check_at = trio.current_time() + CHECK_INTERVAL_S
        self.reconciler.trigger_at(self._next_check_at)
        for nic, disconnection in [*self._disconnections.items()]:
            if not await self._is_still_disconnected(nic, disconnection):
                log.info("a NIC no longer counts as disconnected", extra=fields(interface=nic.ifname))
                del self._disconnections[nic]
                self._on_changed()
        for nic, vip in suspected.items():
            if nic not in self._disconnections and (confirmed := await self._confirm_disconnection(nic, vip)):
                log.warning(
                    "a NIC has a carrier but reaches no neighbour; releasing its VIPs",
                    extra=fields(interface=nic.ifname),
                )
                self._disconnections[nic] = confirmed
                self._on_changed()

    async def _confirm_disconnection(self, nic: Nic, vip: IPAddress) -> _Disconnection | None:
        responses = await self._probe_from_peers(vip, vip)
        if any(response.is_answered for response in responses):
            return None
        peer_addresses = [response.nic_address for response in responses if response.nic_address is not None]
        neighbours = self._select_neighbours(nic, peer_addresses)
        if (
            await self._is_connected(nic, neighbours)
            or not await self._does_peer_reach_any(vip, [ip for ip in neighbours if self._prober.nic(ip) == nic])
            or await self._is_connected(nic, neighbours)  # the whole LAN may have just recovered
        ):
            return None
        return _Disconnection(vip, neighbours)

    async def _is_still_disconnected(self, nic: Nic, disconnection: _Disconnection) -> bool:
        """Retest a NIC. The last eligible host stays eligible, because no neighbour may be left to answer it."""
        return (
            self._prober.nic(disconnection.vip) == nic
            and bool(self._eligible_peers(disconnection.vip))
            and not await self._is_connected(nic, self._select_neighbours(nic, disconnection.neighbours))
        )

    def _eligible_peers(self, vip: IPAddress) -> dict[str, PeerName]:
        claims = self._claims.claims_for(vip)
        return {peer: peer for peer in rank_candidates(vip, claims, self._other_reachable_peers())[:MAX_WITNESSES]}

    def _select_neighbours(self, nic: Nic, first: Sequence[IPAddress]) -> list[IPAddress]:
        """Return the addresses to probe. VIPs are omitted, because an owner reports its VIP as answered unprobed."""
        addresses = dict.fromkeys((*first, *self._prober.list_neighbours(nic)))
        return [
            address
            for address in addresses
            if address.version == nic.address.version and not self._claims.is_claimed(address)
        ][:MAX_NEIGHBOURS]

    async def _is_connected(self, nic: Nic, neighbours: Sequence[IPAddress]) -> bool:
        try:
            return await self._prober.is_any_address_answered(nic, neighbours)
        except EnvironmentFailure as exc:  # a NIC that is down makes this host ineligible at the next election
            log.debug("cannot probe the neighbours of a NIC", extra=fields(interface=nic.ifname, reason=exc))
            return True

    async def _does_peer_reach_any(self, vip: IPAddress, neighbours: Sequence[IPAddress]) -> bool:
        """Return whether an eligible peer gets a reply from a neighbour. One request at a time spares the peers."""
        for address in neighbours:
            if any(response.is_answered for response in await self._probe_from_peers(vip, address)):
                return True
        return False

    async def _probe_from_peers(self, vip: IPAddress, address: IPAddress) -> Collection[ProbeResponse]:
        """Have the peers that are eligible for `vip` probe `address`."""
        responses, _ = await call_all_hosts(
            self._eligible_peers(vip), lambda peer, _: self._request_probe(peer, address), CONFIRM_TIMEOUT_S
        )
        return responses.values()
