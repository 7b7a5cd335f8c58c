"""A model of the VIP controller of release 66ec85b, with the interface of `VipLifecycle`.

That release shares the election with today's. It ignores the newer fields of a claim, always yields to a higher term,
and decides a conflict with an unreachable peer by the hash.
"""

from dataclasses import dataclass, replace
from math import inf

from weave.features.traffic.vip import events
from weave.features.traffic.vip.election import (
    AnnouncerKind,
    ElectionAction,
    VipClaim,
    decide_election_action,
    highest_term_claimant,
    next_term,
    owner_of,
    rendezvous_hash,
)
from weave.model.addresses import IPAddress
from weave.model.names import PeerName

MISSED_PROBES = 4
"""Three probes, and one for the time of the witnesses' replies."""
FIRST_PROBES = 5
MAX_CONFLICTS = 3


@dataclass
class _Vip:
    claim: VipClaim | None = None
    action: ElectionAction = ElectionAction.NONE
    is_announced: bool = False
    is_adopted: bool = False
    probe_at: float = inf
    answer: str | None = None
    missed_probes: int = 0
    needed_probes: int = 0
    conflicts: int = 0
    is_vetoed: bool = False
    has_stale_claims: bool = False


class ReleasedLifecycle:
    def __init__(self, me: PeerName) -> None:
        self._me = me
        self._vips: dict[IPAddress, _Vip] = {}
        self._observed = events.Observed(events.HostStates(frozenset({me})))
        self._is_stopping = False

    def deadline(self) -> float:
        return inf if self._is_stopping else min((vip.probe_at for vip in self._vips.values()), default=inf)

    def step(self, event: events.Event, now: float) -> list[events.Effect]:
        self._effects: list[events.Effect] = []
        self._now = now
        match event:
            case _ if self._is_stopping:
                pass
            case events.Adopted(offers):
                self._vips = {address: _Vip(is_announced=True, is_adopted=True) for address in offers}
            case events.Observed():
                self._observed = event
                for address in {**event.candidacies, **self._vips}:
                    self._elect(address, self._vips.setdefault(address, _Vip()))
            case events.ProbeAnswered(address, mac):
                self._vips[address].answer = mac
            case events.ConflictFound(address, mac):
                self._resolve_conflict(address, self._vips[address], mac)
            case events.WitnessReplied(address, _, is_answered):
                self._vips[address].is_vetoed |= is_answered
            case events.Tick():
                for address, vip in self._vips.items():
                    if vip.probe_at <= now:
                        self._evaluate_probe(address, vip)
            case events.Stopping(kept):
                self._is_stopping = True
                for address, vip in self._vips.items():
                    if not (address in kept and vip.is_announced):
                        self._release(address, vip)
                        self._publish(address, vip, None)
        return self._effects

    def _claims(self, address: IPAddress, vip: _Vip) -> dict[PeerName, VipClaim]:
        peers = {peer: claim for peer, claim in self._observed.claims[address].items() if peer != self._me}
        return peers if vip.claim is None else {**peers, self._me: vip.claim}

    def _elect(self, address: IPAddress, vip: _Vip) -> None:
        connected = self._observed.hosts.connected
        if vip.is_adopted:
            self._claim_adopted(address, vip)
        if (candidacy := self._observed.candidacies.get(address)) is None:
            return
        vip.is_adopted = False
        own = vip.claim or VipClaim()
        self._publish(address, vip, replace(candidacy.offer, term=own.term, is_owner=own.is_owner))
        claims = self._claims(address, vip)
        vip.action = decide_election_action(address, self._me, claims, connected, candidacy.preferred_owners)
        if (vip.is_announced or own.term) and vip.action is not ElectionAction.KEEP:
            self._release(address, vip)
        elif vip.action is ElectionAction.ACQUIRE:
            self._start_acquiring(address, vip)
        elif vip.action is ElectionAction.MONITOR and vip.probe_at == inf:
            vip.missed_probes = 0
            self._probe(address, vip, 0.5)
        had_stale_claims, vip.has_stale_claims = vip.has_stale_claims, sum(c.is_owner for c in claims.values()) > 1
        if had_stale_claims and not vip.has_stale_claims:
            self._effects.append(events.SendGratuitous(address))

    def _claim_adopted(self, address: IPAddress, vip: _Vip) -> None:
        peers = {peer: claim for peer, claim in self._claims(address, vip).items() if peer != self._me}
        if owner_of(address, peers) in self._observed.hosts.connected:
            self._publish(address, vip, None)
        elif highest_term_claimant(address, self._claims(address, vip)) != self._me:
            self._publish(address, vip, VipClaim(next_term(peers) + 1, is_owner=True, has_default_route=True))

    def _start_acquiring(self, address: IPAddress, vip: _Vip) -> None:
        assert vip.claim is not None
        self._publish(address, vip, replace(vip.claim, term=next_term(self._claims(address, vip))))
        vip.action, vip.needed_probes, vip.conflicts = ElectionAction.KEEP, 1, 0
        self._probe(address, vip, 0.1)

    def _evaluate_probe(self, address: IPAddress, vip: _Vip) -> None:
        vip.probe_at = inf
        if vip.claim is not None and vip.claim.term and not vip.is_announced:
            vip.needed_probes = FIRST_PROBES if vip.answer else vip.needed_probes - 1
            if vip.needed_probes:
                self._probe(address, vip, 0.2 if vip.answer else 0.1)
                return
            vip.is_announced = True
            self._effects.append(events.Announce(address, AnnouncerKind.LAYER2))
            self._publish(address, vip, replace(vip.claim, is_owner=True))
        elif vip.action is ElectionAction.MONITOR:
            self._monitor(address, vip)

    def _monitor(self, address: IPAddress, vip: _Vip) -> None:
        vip.missed_probes = 0 if vip.answer else vip.missed_probes + 1
        if vip.missed_probes >= MISSED_PROBES and not vip.is_vetoed:
            self._start_acquiring(address, vip)
            return
        if vip.missed_probes >= MISSED_PROBES - 1:
            vip.is_vetoed = False
            self._effects.append(events.AskWitnesses(address, (*sorted(self._observed.hosts.connected - {self._me}),)))
        self._probe(address, vip, 0.3 if vip.missed_probes else 0.5)

    def _resolve_conflict(self, address: IPAddress, vip: _Vip, mac: str) -> None:
        if not vip.is_announced or vip.is_adopted:
            return
        peer = self._observed.peer_by_mac.get(mac)
        if peer not in self._observed.hosts.connected:
            vip.conflicts += 1
            is_outranked = peer is None or rendezvous_hash(address, peer) > rendezvous_hash(address, self._me)
            if is_outranked or vip.conflicts > MAX_CONFLICTS:
                self._release(address, vip)
                return
        self._effects.append(events.SendGratuitous(address))

    def _probe(self, address: IPAddress, vip: _Vip, timeout_s: float) -> None:
        vip.answer, vip.probe_at = None, self._now + timeout_s
        nic = self._observed.candidacies[address].nic
        assert nic is not None
        self._effects.append(events.Probe(nic, address))

    def _release(self, address: IPAddress, vip: _Vip) -> None:
        if vip.is_announced:
            self._effects.append(events.Withdraw(address, AnnouncerKind.LAYER2, None))
        vip.is_announced, vip.probe_at = False, inf
        self._publish(address, vip, replace(vip.claim or VipClaim(), term=0, is_owner=False))
        if not self._is_stopping:
            self._elect(address, vip)

    def _publish(self, address: IPAddress, vip: _Vip, claim: VipClaim | None) -> None:
        if claim != vip.claim:
            vip.claim = claim
            self._effects.append(events.Publish(address, claim))
