"""The shell of the VIP lifecycle: feed the core with events, execute its effects, and sleep until its deadline.

The driver decides nothing. It reads the answers to probes only before a tick, so a heartbeat costs one wake-up.
"""

import logging
from collections.abc import Callable, Collection, Mapping
from math import inf
from typing import assert_never

import trio

from weave.controllers.rpc import call_all_hosts
from weave.errors import WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler
from weave.traffic.vip.announcer import Announcer
from weave.traffic.vip.connections.handover import ConnectionHandover
from weave.traffic.vip.core import events
from weave.traffic.vip.core.claims import VipClaimTable
from weave.traffic.vip.core.election import AnnouncerKind
from weave.traffic.vip.core.eligibility import Nic
from weave.traffic.vip.core.events import Effect, Event, Observed
from weave.traffic.vip.core.lifecycle import Phase, VipLifecycle
from weave.traffic.vip.layer2 import Layer2Announcer
from weave.traffic.vip.limits import PROBE_TIMEOUT_S, RENEWAL_S, WITNESS_TIMEOUT_S
from weave.traffic.vip.probes.witnesses import WitnessChannel

log = logging.getLogger("weave.vip")

ANNOUNCEMENT_S = 0.1
"""The time that the LAN needs to act on the new owner's gratuitous ARP."""
MIN_PROBE_TIMEOUT_S = PROBE_TIMEOUT_S / 2
"""The time for an answer if a busy router has sent the probe late."""


class LifecycleDriver:
    """Runs a `VipLifecycle`."""

    def __init__(
        self,
        me: PeerName,
        *,
        claims: VipClaimTable,
        layer2: Layer2Announcer,
        announcers: Mapping[AnnouncerKind, Announcer],
        witnesses: WitnessChannel,
        handover: ConnectionHandover,
        observe: Callable[[], Observed],
        nickname: Callable[[PeerName], str],
    ) -> None:
        """`observe` reads the election's inputs after each call of `invalidate`."""
        self.lifecycle = VipLifecycle(me)
        self.running_handover_count = 0
        self._claims = claims
        self._layer2 = layer2
        self._announcers = announcers
        self._witnesses = witnesses
        self._handover = handover
        self._observe = observe
        self._nickname = nickname
        self._is_observation_stale = True
        self._pending_probes: dict[IPAddress, tuple[Nic, int, float]] = {}
        """The NIC, the number and the expiry time of the last probe of each address."""
        self._next_tick_not_before = -inf
        self._nics_being_checked: set[Nic] = set()
        self._withdrawal_error: WeaveError | None = None
        self._reconciler = Reconciler(
            "vip-election", self._reconcile, impact="this host cannot acquire or release VIPs", max_backoff_s=RENEWAL_S
        )

    def start(self, nursery: trio.Nursery, adopted: events.Adopted) -> None:
        """Run the lifecycle in a nursery. The first observation precedes the gossip of the adopted VIPs' claims."""
        self._nursery = nursery
        self.step(adopted)
        nursery.start_soon(self._reconciler.run)

    def stop(self, kept: frozenset[IPAddress]) -> None:
        """Release all VIPs except `kept`, because the router shuts down."""
        self.step(events.Stopping(kept))

    def invalidate(self) -> None:
        """Schedule an election, because one of its inputs has changed."""
        self._is_observation_stale = True
        self._reconciler.trigger()

    def step(self, event: Event) -> None:
        """Pass an event to the core, and execute the effects."""
        failures = [
            failure
            for effect in self.lifecycle.step(event, trio.current_time())
            if (failure := self._execute(effect)) is not None
        ]
        for failure in failures:
            self.step(failure)
        self._reconciler.trigger_at(self._next_tick_at())

    def _next_tick_at(self) -> float:
        return max(self.lifecycle.deadline(), self._next_tick_not_before)

    async def _reconcile(self) -> None:
        if self._is_observation_stale:
            observed = self._observe()
            self._is_observation_stale = False
            self.step(observed)
        if trio.current_time() >= self._next_tick_at():
            self._report_answers()
            self.step(events.Tick())
        self._reconciler.trigger_at(self._next_tick_at())
        if (error := self._withdrawal_error) is not None:
            self._withdrawal_error = None
            self._is_observation_stale = True  # the core sees that the VIP is still announced, and tries again
            raise error

    def _report_answers(self) -> None:
        now = trio.current_time()
        for address, (nic, number, expires_at) in [*self._pending_probes.items()]:
            reply = self._layer2.prober.read_reply(nic, address, number)
            if reply is not None or now >= expires_at:
                del self._pending_probes[address]
            if reply is not None:
                self.step(events.ProbeAnswered(address, reply.sender_mac, reply.sender_ip))

    def _execute(self, effect: Effect) -> Event | None:
        """Execute an effect. Return the event that reports its failure."""
        match effect:
            case events.Probe():
                return self._send_probe(effect)
            case events.Announce():
                return self._announce(effect)
            case events.Withdraw():
                self._withdraw(effect)
            case events.Publish(vip, claim):
                self._claims.publish(vip, claim)
            case events.SendGratuitous(vip):
                self._layer2.send_gratuitous(vip)
            case events.AskWitnesses(vip, peers):
                self._nursery.start_soon(self._ask_witnesses, vip, peers)
            case events.CheckLan(nic):
                self._nursery.start_soon(self._check_lan, nic)
            case events.StartHandover(successors):
                self.running_handover_count += 1
                self._nursery.start_soon(self._start_handover, successors)
            case events.FinishHandover(owners):
                self.finish_handover(owners)
            case events.ReportFailover(owner, vips):
                log.warning(
                    "failover: the VIP owner is not responding; taking over its VIPs",
                    extra=fields(owner=self._nickname(owner), addresses=",".join(map(str, vips))),
                )
            case events.ReportConflict(vip, mac):
                log.warning(
                    "address conflict: another machine on the LAN is using a VIP", extra=fields(address=vip, mac=mac)
                )
            case _:
                assert_never(effect)
        return None

    def finish_handover(self, receivers: Mapping[IPAddress, PeerName]) -> None:
        """Start the last round of a handover, which reports the connections that a receiver has not got."""
        self.running_handover_count += 1
        self._nursery.start_soon(self._finish_handover, receivers)

    def _send_probe(self, probe: events.Probe) -> Event | None:
        try:
            number = self._layer2.prober.send_probe(probe.nic, probe.address, with_dad=probe.with_dad)
        except WeaveError as exc:  # a NIC that is down makes this host ineligible at the next election
            log.debug("cannot send an ARP or NDP probe", extra=fields(address=probe.address, reason=exc))
            return events.ProbeFailed(probe.address, str(exc))
        now = trio.current_time()
        self._pending_probes[probe.address] = probe.nic, number, now + RENEWAL_S
        self._next_tick_not_before = now + MIN_PROBE_TIMEOUT_S
        return None

    def _announce(self, effect: events.Announce) -> Event | None:
        try:
            self._announcers[effect.kind].announce(effect.vip)
        except WeaveError as exc:
            log.warning("cannot acquire a VIP", extra=fields(address=effect.vip, reason=exc))
            return events.AnnounceFailed(effect.vip, str(exc))
        if effect.kind is AnnouncerKind.LAYER2:
            log.info("acquired a VIP", extra=fields(address=effect.vip))
        return None

    def _withdraw(self, effect: events.Withdraw) -> None:
        try:
            self._announcers[effect.kind].withdraw(effect.vip)
        except WeaveError as exc:  # the successor's probe gets an answer, so the VIP still has only one owner
            self._withdrawal_error = exc
            self._reconciler.trigger_at(trio.current_time() + RENEWAL_S)
            return
        if effect.kind is AnnouncerKind.LAYER2:
            reason = {} if effect.reason is None else {"reason": effect.reason.message}
            log.info("released a VIP", extra=fields(address=effect.vip, **reason))

    async def _ask_witnesses(self, vip: IPAddress, peers: Collection[PeerName]) -> None:
        async def ask(peer: PeerName, _name: str) -> None:
            response = await self._witnesses.request_probe(peer, vip)
            self.step(events.WitnessReplied(vip, peer, response.is_answered))

        await call_all_hosts({peer: peer for peer in peers}, ask, WITNESS_TIMEOUT_S)

    async def _check_lan(self, nic: Nic) -> None:
        if nic in self._nics_being_checked:
            return
        self._nics_being_checked.add(nic)
        try:
            if await self._layer2.reaches_clients(nic, self._claims.peer_by_mac):
                self.step(events.LanReached(nic))
        except WeaveError as exc:  # the core asks again
            log.debug("cannot probe the neighbours of a NIC", extra=fields(interface=nic.ifname, reason=exc))
        finally:
            self._nics_being_checked.remove(nic)

    async def _start_handover(self, successors: Mapping[IPAddress, PeerName]) -> None:
        try:
            receivers = {vip: {peer} for vip, peer in successors.items()}
            await self._handover.send_connections(receivers)
            self.step(events.HandoverStarted(tuple(successors)))
            self._handover.cancel(self.lifecycle.vips_in(Phase.OWNER).intersection(successors))
        finally:
            self.running_handover_count -= 1

    async def _finish_handover(self, owners: Mapping[IPAddress, PeerName]) -> None:
        try:
            await trio.sleep(ANNOUNCEMENT_S)
            receivers = {vip: {peer} for vip, peer in owners.items()}
            await self._handover.send_remaining_connections(receivers)
        finally:
            self.running_handover_count -= 1
