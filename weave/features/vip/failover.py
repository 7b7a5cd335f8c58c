"""Detect that the owner of a VIP has failed, so that the standby can take over.

The standby probes the VIP by ARP or NDP. After `MISSED_PROBES` probes without a reply, it has other peers probe too. So
there is no failover if only the standby's link is down, or if the owner is alive but slow to reply. The mesh's failure
detection is not enough: it takes 8 s, and cannot see that a kernel still answers after its router has crashed.

If the mesh is partitioned but the LAN is not, a standby that reaches a backend signals this to the owner by adding
duplicate address detection (DAD) queries to its probes. An owner that reaches no backend then releases the VIP, and the
standby takes over as after a failure.

An owner that the mesh reaches vetoes the failover, and tests its own NIC instead (`nic_health`).
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass

import trio

from weave.addresses import IPAddress
from weave.controllers.rpc import Body, RpcChannel, call_all_hosts
from weave.errors import WeaveError
from weave.features.vip.claims import VipClaimTable
from weave.features.vip.election import highest_term_claimant
from weave.features.vip.eligibility import Nic
from weave.features.vip.gossip import CHANNEL, decode_vip
from weave.features.vip.interfaces import PROBE_TIMEOUT_S, VipLanManager
from weave.features.vip.lan import LEASE_S
from weave.features.vip.reasons import NO_INTERFACE
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.names import PeerName
from weave.system.reconciler import Reconciler
from weave.wire import Plain, expect_bool, expect_bytes

log = logging.getLogger("weave.vip")

MONITOR_INTERVAL_S = 0.5
RETRY_INTERVAL_S = 0.3
"""The probe interval after a probe without a reply."""
MISSED_PROBES = 3
"""The standby suspects the owner after this many consecutive probes without a reply."""
CONFIRM_TIMEOUT_S = 0.4
"""How long the standby waits for the probe results of other peers."""
SURVEY_TIMEOUT_S = 2.0
MAX_WITNESSES = 5


@dataclass(frozen=True, slots=True)
class MonitoredVipGroup:
    """A group of VIPs with the same owner and NIC. The standby probes only the first VIP of the group."""

    owner: PeerName
    nic: Nic
    vips: tuple[IPAddress, ...]
    sends_dad_probes: bool
    """Whether the standby asks a partitioned owner to release the VIP."""


@dataclass(frozen=True, slots=True)
class ProbeResponse:
    """The result of a peer's ARP or NDP probe."""

    is_answered: bool
    """Whether the peer got a reply, or claims the address as a VIP."""
    nic_address: IPAddress | None
    """The peer's own address in the subnet. Older routers do not report it."""


@dataclass(slots=True)
class _ProbeState:
    last_probe_seq: int = 0
    """The number of the last probe; 0 before the first probe."""
    missed_probe_count: int = 0
    owner_address: IPAddress | None = None
    """The owner's own address, from which its router answers NDP; None for IPv4."""


def is_failure_confirmed(witnesses: Collection[str], results: Mapping[str, bool]) -> bool:
    """Return whether other peers confirm that the owner of a VIP has failed.

    `witnesses` are the peers that were asked to probe the VIP. `results` maps each peer that responded to whether its
    probe was answered. If no witness responds, the failure is not confirmed, because this host itself may be
    partitioned.
    """
    return not any(results.values()) and (not witnesses or any(peer in results for peer in witnesses))


class VipOwnerFailureDetector:
    """Monitors the owners of the VIPs for which this host is the standby. Also probes a VIP when another peer asks."""

    def __init__(
        self,
        mesh: MeshService,
        me: PeerName,
        interfaces: VipLanManager,
        claims: VipClaimTable,
        is_answered: Callable[[IPAddress], Awaitable[bool]],
        on_failed: Callable[[MonitoredVipGroup], None],
    ) -> None:
        """Create the failure detector, which calls `on_failed` when the owner of a group of VIPs has failed.

        `is_answered` returns whether this host claims a VIP or gets a reply when it probes the VIP.
        """
        self._mesh = mesh
        self._local_peer = me
        self._interfaces = interfaces
        self._claims = claims
        self.on_probe_requested = Hook[[IPAddress]]()
        """Called with each address that a peer asks this host to probe."""
        self._is_vip_claimed_or_answered = is_answered
        self._on_failed = on_failed
        self._probe_states: dict[MonitoredVipGroup, _ProbeState] = {}
        self.rpc = RpcChannel(mesh, CHANNEL, self._answer_probe_request)
        self.reconciler = Reconciler("vip-monitor", self._monitor_owners, impact="VIPs may not fail over to this host")

    def set_monitored_vips(
        self, vips: Iterable[IPAddress], are_backends_unreachable: Callable[[IPAddress], bool]
    ) -> None:
        """Replace the VIPs whose owners this host monitors. One probe covers the VIPs with the same owner and NIC."""
        vips_by_key = dict[tuple[PeerName, Nic, IPAddress | None], list[IPAddress]]()
        reachable = self.other_reachable_peers()
        for vip in vips:
            owner = highest_term_claimant(vip, self._claims.claims_for(vip))
            nic = self._interfaces.nic(vip)
            if owner is not None and nic is not None:
                vips_by_key.setdefault((owner, nic, None if owner in reachable else vip), []).append(vip)
        groups = [
            MonitoredVipGroup(owner, nic, tuple(members), single is not None and not are_backends_unreachable(single))
            for (owner, nic, single), members in vips_by_key.items()
        ]
        self._probe_states = {group: self._probe_states.get(group) or _ProbeState() for group in groups}
        if groups:
            self.reconciler.trigger_at(trio.current_time() + MONITOR_INTERVAL_S)

    async def may_be_in_peer_subnet(self, address: IPAddress) -> bool:
        """Return whether any peer may have an interface in the subnet of an address."""
        results, failures = await call_all_hosts(
            {peer: peer for peer in self.other_reachable_peers()},
            lambda peer, _: self.rpc.call(peer, {"address": address.packed}),
            SURVEY_TIMEOUT_S,
        )
        return bool(failures) or any(reply.get("lan") is not False for reply in results.values())

    def other_reachable_peers(self) -> frozenset[PeerName]:
        """Return the peers that this host can ask for a probe."""
        return frozenset(self._mesh.core.reachable_peers()) - {self._local_peer}

    async def _monitor_owners(self) -> None:
        suspects = [(group, probes) for group, probes in self._probe_states.items() if self._probe_owner(group, probes)]
        now = trio.current_time()
        if any(probes.missed_probe_count for probes in self._probe_states.values()):
            self.reconciler.trigger_at(now + RETRY_INTERVAL_S)
        elif self._probe_states:  # on a fixed grid, to share wake-ups with the other timers
            self.reconciler.trigger_at((round(now / MONITOR_INTERVAL_S) + 1) * MONITOR_INTERVAL_S)
        if suspects:
            async with trio.open_nursery() as nursery:
                for group, probes in suspects:
                    nursery.start_soon(self._confirm_failure, group, probes)

    def _probe_owner(self, group: MonitoredVipGroup, probes: _ProbeState) -> bool:
        """Check the reply to the last probe of a VIP, and probe again; return whether too many replies are missing."""
        prober = self._interfaces.prober
        vip = group.vips[0]
        if reply := prober.read_reply(group.nic, vip, probes.last_probe_seq):
            probes.missed_probe_count = 0
            if reply.sender_ip != vip:  # the kernel replies from the VIP, also for IPv6 while the router restarts
                probes.owner_address = reply.sender_ip
        elif probes.last_probe_seq:
            probes.missed_probe_count += 1
        try:
            probes.last_probe_seq = prober.send_probe(group.nic, vip, with_dad=group.sends_dad_probes)
        except WeaveError as exc:  # a NIC that is down makes this host ineligible at the next election
            log.debug("cannot probe the owner of a VIP", extra=fields(address=vip, reason=exc))
            probes.last_probe_seq = probes.missed_probe_count = 0
        return probes.missed_probe_count >= MISSED_PROBES

    async def _confirm_failure(self, group: MonitoredVipGroup, probes: _ProbeState) -> None:
        """Ask the other peers to probe the VIP, and report the owner as failed if they also get no reply."""
        peers = self.other_reachable_peers()
        witnesses = sorted(peers - {group.owner})[:MAX_WITNESSES]
        if group.owner in peers and await self._is_owner_slow_but_alive(group, probes):
            return
        responses, _ = await call_all_hosts(
            {peer: peer for peer in (*witnesses, group.owner) if peer in peers},
            lambda peer, _: self.request_probe(peer, group.vips[0]),
            CONFIRM_TIMEOUT_S,
        )
        results = {peer: response.is_answered for peer, response in responses.items()}
        if is_failure_confirmed(witnesses, results) and group in self._probe_states:
            self._on_failed(group)

    async def _is_owner_slow_but_alive(self, group: MonitoredVipGroup, probes: _ProbeState) -> bool:
        """Return whether a VIP's owner is slow rather than dead.

        A slow owner answers an ARP or NDP probe for its own IP, and has missed the VIP's probes for at most `LEASE_S`.
        """
        if probes.owner_address is None or probes.missed_probe_count * RETRY_INTERVAL_S > LEASE_S:
            return False
        try:
            number = self._interfaces.prober.send_probe(group.nic, probes.owner_address)
        except WeaveError:
            return True  # this host's NIC is down, so the missed probes prove nothing
        await trio.sleep(PROBE_TIMEOUT_S)
        return self._interfaces.prober.read_reply(group.nic, probes.owner_address, number) is not None

    async def request_probe(self, peer: PeerName, address: IPAddress) -> ProbeResponse:
        """Have a peer probe an address by ARP or NDP. The caller sets the timeout."""
        reply = await self.rpc.call(peer, {"address": address.packed})
        return ProbeResponse(
            expect_bool(reply.get("sees"), "the result of a VIP probe"),
            decode_vip(expect_bytes(reply["ip"], "the address of a NIC", max_len=16)) if "ip" in reply else None,
        )

    async def _answer_probe_request(self, request: Body) -> Mapping[str, Plain]:
        vip = decode_vip(expect_bytes(request.get("address"), "a VIP", max_len=16))
        self.on_probe_requested(vip)
        response: dict[str, Plain] = {
            "sees": await self._is_vip_claimed_or_answered(vip),
            "lan": self._interfaces.nic_or_reason(vip) != NO_INTERFACE,
        }
        if (nic := self._interfaces.nic(vip)) is not None:
            response["ip"] = nic.address.packed
        return response
