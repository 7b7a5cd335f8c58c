"""A simulated LAN with hosts that run the VIP lifecycle, a gateway and a client.

    segment 0:  client   gateway   h1   h2   ...        an isolated host has a segment of its own

The mesh runs over the LAN, notices a silent peer after `MESH_TIMEOUT_S`, and redials after a random delay. A kernel
answers for a VIP until its lease expires. The world has no randomness but the seed's.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from heapq import heappop, heappush
from itertools import count
from math import inf
from random import Random

from weave.model.addresses import IPAddress, ip_address
from weave.model.names import PeerName
from weave.traffic.vip.core import events
from weave.traffic.vip.core.election import AnnouncerKind, VipClaim
from weave.traffic.vip.core.eligibility import Nic
from weave.traffic.vip.core.lifecycle import VipLifecycle
from weave.traffic.vip.core.reasons import DRAINED
from weave.traffic.vip.kernel.lan import RESTART_LEASE_S
from weave.traffic.vip.limits import LEASE_S, PROBE_TIMEOUT_S, RENEWAL_S

MESH_TIMEOUT_S = 8.0
GOSSIP_S = 0.05
SYNC_S = 1.0
SYNC_TIMEOUT_S = 10.0
CLIENT_SEGMENT = 0


class Host:
    """A machine with its kernel, and the router that may run on it."""

    def __init__(self, lan: Lan, number: int) -> None:
        self.lan = lan
        self.name = PeerName(f"02:00:00:00:00:{number:02x}")
        self.nic = Nic(1, "eth0", f"02:00:00:00:01:{number:02x}", ip_address(f"192.0.2.{number}"))
        self.clock_offset = lan.rng.random()
        self.segment = CLIENT_SEGMENT
        self.is_in_mesh = self.has_gateway = True
        self.is_drained = self.is_cordoned = False
        self.answered_vips: dict[IPAddress, None] = {}
        self.lease_until = -inf
        self.core: VipLifecycle | None = None
        self._reset_router()

    def _reset_router(self) -> None:
        self.entries: dict[tuple[PeerName, IPAddress], tuple[int, VipClaim | None]] = {}
        self.connected: dict[PeerName, Host] = {}
        self.known_macs = {self.nic.mac: self.name}
        self.restarting: set[PeerName] = set()
        self.reaches_gateway: bool | None = None
        self.is_synced = self.has_met_peer = self.is_observation_due = False
        self.tick_at = inf
        self.answers: dict[IPAddress, events.ProbeAnswered] = {}

    def __repr__(self) -> str:
        return f"h{self.name[-1]}"

    def answers_for(self, vip: IPAddress) -> bool:
        return vip in self.answered_vips and (self.core is not None or self.lan.now < self.lease_until)

    def reaches_router_of(self, other: Host) -> bool:
        is_running = self.core is not None and other.core is not None
        return is_running and self.segment == other.segment and self.is_in_mesh and other.is_in_mesh

    # --- the router's life ---------------------------------------------------------------------------------------

    def start(self) -> None:
        adopted = [vip for vip in self.answered_vips if self.answers_for(vip) and not self.lan.responders(self, vip)]
        self.answered_vips = dict.fromkeys(adopted)
        self._reset_router()
        self.core = VipLifecycle(self.name)
        offers = dict.fromkeys(adopted, VipClaim(has_default_route=True))
        self.step(events.Adopted(offers, self.lan.now + self.clock_offset + 15))
        self.later(SYNC_TIMEOUT_S, self._finish_sync)
        self.later(RENEWAL_S * self.lan.rng.random(), self._renew)
        self.lan.update_mesh()

    def stop(self, *, is_restart: bool) -> None:
        """Begin a graceful shutdown. The router exits a second later."""
        self.step(events.Stopping(frozenset(self.lan.vips if is_restart else ())))
        for peer in self.connected.values() if is_restart else ():
            peer.restarting.add(self.name)
        self.later(1.0, partial(self.kill, RESTART_LEASE_S if is_restart else LEASE_S))

    def kill(self, lease_s: float = LEASE_S) -> None:
        """End the router's process. The peers that it reaches see their connections close."""
        for peer in self.lan.hosts:
            if self.name in peer.connected and self.reaches_router_of(peer):
                peer.disconnect(self)
        self.core = None
        self.lease_until = self.lan.now + lease_s
        self.lan.update_mesh()

    def power_off(self) -> None:
        self.core = None
        self.answered_vips = {}
        self.lan.update_mesh()

    def later(self, delay_s: float, action: Callable[[], None]) -> None:
        """Run an action, unless the router's process has ended by then."""
        core = self.core
        self.lan.schedule(delay_s, lambda: action() if self.core is core is not None else None)

    def _finish_sync(self) -> None:
        if not self.is_synced:
            self.is_synced = True
            for vip in self.lan.vips:  # the sweep of the previous process's entries
                self.later(SYNC_S, partial(self._sweep, vip))
            self.invalidate()

    def _sweep(self, vip: IPAddress) -> None:
        if (self.name, vip) not in self.entries:
            self._publish(vip, None)

    def _renew(self) -> None:
        self.later(RENEWAL_S, self._renew)
        is_reachable = self.has_gateway and self.segment == CLIENT_SEGMENT
        if self.lan.has_gateway and is_reachable != self.reaches_gateway:
            self.later(RENEWAL_S * (0.9 if is_reachable else 1.9), partial(self._set_gateway, is_reachable))
        for vip in self.answered_vips:
            for rival in self.lan.responders(self, vip)[:1]:
                self.later(RENEWAL_S, partial(self.step, events.ConflictFound(vip, rival.nic.mac)))

    def _set_gateway(self, is_reachable: bool) -> None:
        if is_reachable == (self.has_gateway and self.segment == CLIENT_SEGMENT):
            self.reaches_gateway = is_reachable
            self.invalidate()

    # --- the mesh ------------------------------------------------------------------------------------------------

    def connect(self, peer: Host) -> None:
        if not self.has_met_peer:
            self.has_met_peer = True
            self.later(SYNC_S, self._finish_sync)
        self.connected[peer.name] = peer
        self.restarting.discard(peer.name)
        self.later(GOSSIP_S, partial(self.pull_gossip, peer))
        self.invalidate()

    def disconnect(self, peer: Host) -> None:
        self.connected.pop(peer.name, None)
        self.invalidate()

    def pull_gossip(self, peer: Host) -> None:
        if not self.reaches_router_of(peer):
            return
        newer = {
            key: entry
            for key, entry in peer.entries.items()
            if key[0] != self.name and entry[0] > self.entries.get(key, (0, None))[0]
        }
        if newer or peer.known_macs.keys() - self.known_macs.keys():
            self.entries |= newer
            self.known_macs |= peer.known_macs
            self.invalidate()

    def _publish(self, vip: IPAddress, claim: VipClaim | None) -> None:
        self.entries[self.name, vip] = next(self.lan.counter), claim
        for peer in self.connected.values():
            peer.later(GOSSIP_S, partial(peer.pull_gossip, self))

    # --- the driver ----------------------------------------------------------------------------------------------

    def invalidate(self) -> None:
        if not self.is_observation_due:
            self.is_observation_due = True
            self.later(0.001, self._observe)

    def _observe(self) -> None:
        self.is_observation_due = False
        claims: dict[IPAddress, dict[PeerName, VipClaim]] = {vip: {} for vip in self.lan.vips}
        for (peer, vip), (_, claim) in self.entries.items():
            if claim is not None:
                claims[vip][peer] = claim
        offer = VipClaim(ineligibility_reason=DRAINED if self.is_drained else None, has_default_route=True)
        offer = replace(offer, reaches_gateway=self.reaches_gateway, is_cordoned=self.is_cordoned)
        hosts = events.HostStates(
            frozenset({self.name, *self.connected}),
            frozenset(self.restarting - self.connected.keys()),
            is_isolated=not self.connected and self.segment != CLIENT_SEGMENT,
            is_alone=not self.has_met_peer,
        )
        requested = self.lan.vips if self.is_synced else ()
        candidacies = dict.fromkeys(requested, events.Candidacy(offer, self.nic, self.lan.preferred))
        announced = dict.fromkeys(self.answered_vips, AnnouncerKind.LAYER2)
        self.step(events.Observed(hosts, candidacies, claims, dict(self.known_macs), announced, self.is_synced))

    def step(self, event: events.Event) -> None:
        assert self.core is not None
        for effect in self.core.step(event, self.lan.now + self.clock_offset):
            self._execute(effect)
        if (tick_at := self.core.deadline() - self.clock_offset + 1e-6) < self.tick_at:
            self.tick_at = tick_at
            self.later(tick_at - self.lan.now, partial(self._tick, tick_at))

    def _tick(self, tick_at: float) -> None:
        if tick_at == self.tick_at:
            answers, self.answers = self.answers, {}
            for answer in answers.values():
                self.step(answer)
            self.tick_at = inf
            self.step(events.Tick())

    def _execute(self, effect: events.Effect) -> None:
        if isinstance(effect, events.Probe):
            self._probe(effect)
            return
        self.lan.log.append((self.lan.now, self, effect))
        match effect:
            case events.Publish(vip, claim):
                self._publish(vip, claim)
            case events.Announce(vip):
                self.answered_vips[vip] = None
                self._send_gratuitous(vip)
            case events.Withdraw(vip):
                self.answered_vips.pop(vip, None)
            case events.SendGratuitous(vip):
                self._send_gratuitous(vip)
            case events.AskWitnesses(vip, peers):
                for peer in filter(self.connected.__contains__, peers):  # a request to a lost peer gets no reply
                    self.later(PROBE_TIMEOUT_S, partial(self._ask_witness, vip, self.connected[peer]))
            case events.CheckLan(nic) if self._reaches_clients():
                self.later(PROBE_TIMEOUT_S, partial(self.step, events.LanReached(nic)))
            case events.StartHandover(successors):
                self.later(0.5 * self.lan.rng.random(), partial(self.step, events.HandoverStarted((*successors,))))

    def _probe(self, probe: events.Probe) -> None:
        self.answers.pop(probe.address, None)
        for responder in self.lan.responders(self, probe.address):
            self.answers[probe.address] = events.ProbeAnswered(probe.address, responder.nic.mac, probe.address)
            if probe.with_dad:
                responder.later(0.001, partial(responder.step, events.DadProbed(probe.address, self.nic.mac)))

    def _send_gratuitous(self, vip: IPAddress) -> None:
        if self.segment == CLIENT_SEGMENT and vip in self.answered_vips:
            self.lan.client_cache[vip] = self

    def _reaches_clients(self) -> bool:
        is_known = self.has_gateway if self.lan.has_gateway else self in self.lan.client_cache.values()
        return self.segment == CLIENT_SEGMENT and is_known

    def _ask_witness(self, vip: IPAddress, witness: Host) -> None:
        if self.reaches_router_of(witness):
            _, claim = witness.entries.get((witness.name, vip), (0, None))
            is_answered = bool((claim and claim.term) or self.lan.responders(witness, vip))
            self.step(events.WitnessReplied(vip, witness.name, is_answered))


class Lan:
    """The hosts, the links between them, and the clock."""

    def __init__(self, rng: Random, hosts: int, vips: int, *, has_gateway: bool = True) -> None:
        self.rng = rng
        self.now = 0.0
        self.counter = count(1)
        self.has_gateway = has_gateway
        self.vips = [ip_address(f"192.0.2.{number}") for number in rng.sample(range(50, 250), vips)]
        self.hosts = [Host(self, number + 1) for number in range(hosts)]
        self.preferred: frozenset[PeerName] = frozenset()
        self.client_cache: dict[IPAddress, Host] = {}
        """The host that last sent the client a gratuitous ARP for each VIP."""
        self.log: list[tuple[float, Host | None, object]] = []
        self._queue: list[tuple[float, int, Callable[[], None]]] = []
        self._link_changes: dict[tuple[Host, Host], int] = {}

    def schedule(self, delay_s: float, action: Callable[[], None]) -> None:
        heappush(self._queue, (self.now + max(delay_s, 0.0), next(self.counter), action))

    def run(self, duration_s: float) -> None:
        end = self.now + duration_s
        while self._queue and self._queue[0][0] <= end:
            self.now, _, action = heappop(self._queue)
            action()
        self.now = end

    def owners(self, vip: IPAddress, segment: int = CLIENT_SEGMENT) -> list[Host]:
        """Return the hosts that answer for a VIP in a segment."""
        return [host for host in self.hosts if host.segment == segment and host.answers_for(vip)]

    def responders(self, sender: Host, vip: IPAddress) -> list[Host]:
        return [host for host in self.owners(vip, sender.segment) if host is not sender]

    def update_mesh(self) -> None:
        """Let the mesh and presence follow a change of the segments, or of the running routers."""
        for host in self.hosts:
            host.invalidate()
            for peer in self.hosts:
                if peer is not host:
                    self._update_link(host, peer)

    def _update_link(self, host: Host, peer: Host) -> None:
        change = self._link_changes[host, peer] = next(self.counter)
        is_up = host.reaches_router_of(peer)

        def apply() -> None:
            if self._link_changes[host, peer] != change:
                return
            if not is_up:
                host.disconnect(peer)
                return
            host.connect(peer)
            peer.connect(host)

        if is_up:
            host.later(self.rng.uniform(0.1, 5.0 if host.has_met_peer and peer.has_met_peer else 0.8), apply)
        elif peer.name in host.connected:
            host.later(MESH_TIMEOUT_S * self.rng.uniform(0.9, 1.0), apply)
