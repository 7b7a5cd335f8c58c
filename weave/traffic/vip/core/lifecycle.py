"""The lifecycle of each VIP on this host, as one state machine: `step(event, now)` returns effects. No I/O.

                      first candidate                  no answer
    IDLE, STANDBY  --------------------->  ACQUIRING  ----------->  OWNER  <---------  ADOPTED
      ^   |  ^     or the owner has failed   |    ^                 |   ^   requested,
      |   |  |                a peer answers v    | no answer       |   |   and synced
      |   |  +------------------------------ BLOCKED <--------------+   | elected again
      |   v      another host has claimed            a peer answers |   |
      | ANYCAST                                                     v   |
      +--------------------------------------------------------- HANDING_OVER
                       the successor has the connections

Invariants:

* A host withdraws a VIP before it publishes the release, and probes a VIP before it announces the VIP.
* A host that has owned a VIP sends its connections to the next owner, whatever ended its ownership.
* A standby cannot distinguish a failed owner from its own isolation. So a takeover is *provisional* until the new owner
  has reached its LAN without getting an answer from the VIP. So is the claim of an owner that has been isolated. A
  provisional claim displaces no owner.

`election` ranks the hosts, `failover` detects that an owner has failed, and `conflicts` decides between two owners that
the mesh does not connect.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from enum import Enum, auto
from math import inf
from typing import assert_never

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.vip.core.conflicts import conflict_timeout_s, wins_tie
from weave.traffic.vip.core.election import (
    AnnouncerKind,
    ElectionAction,
    VipClaim,
    decide_election_action,
    highest_term_claimant,
    next_term,
    owner_of,
    select_successor,
)
from weave.traffic.vip.core.eligibility import Nic, is_outranked, outranked_reason
from weave.traffic.vip.core.events import (
    Adopted,
    Announce,
    AnnounceFailed,
    Candidacy,
    CheckLan,
    ConflictFound,
    DadProbed,
    Effect,
    Event,
    FinishHandover,
    HandoverStarted,
    HostStates,
    LanReached,
    Observed,
    Probe,
    ProbeAnswered,
    ProbeFailed,
    Publish,
    ReportConflict,
    ReportFailover,
    SendGratuitous,
    StartHandover,
    Stopping,
    Tick,
    Withdraw,
    WitnessReplied,
)
from weave.traffic.vip.core.failover import MonitoredVipGroup, OwnerMonitor, next_heartbeat_at
from weave.traffic.vip.core.reasons import (
    DRAINED,
    EXCLUDED,
    PARTITIONED,
    STOPPING,
    IneligibilityCode,
    IneligibilityReason,
)
from weave.traffic.vip.limits import (
    BACKOFF_S,
    DEFENCE_INTERVAL_S,
    FIRST_CLAIM_S,
    FIRST_PROBES,
    GATEWAY_GRACE_S,
    LAN_CHECK_INTERVAL_S,
    PROBE_TIMEOUT_S,
    QUIET_PROBES,
    REASSERT_S,
    YIELD_S,
)

Claims = Mapping[PeerName, VipClaim]


class Phase(Enum):
    """What this host does for a VIP."""

    IDLE = auto()
    STANDBY = auto()
    """Another host owns the VIP, and this host monitors that owner."""
    ACQUIRING = auto()
    """This host has claimed the VIP, and probes for an address conflict."""
    BLOCKED = auto()
    """No claim outranks this host, but a peer answers for the VIP. The mesh is partitioned, or the gossip is late."""
    ADOPTED = auto()
    """The VIP is left from the previous router process, and has not been in an election yet."""
    OWNER = auto()
    HANDING_OVER = auto()
    """This host still answers for the VIP, while it copies its connections to the successor."""
    ANYCAST = auto()
    """No host owns the VIP on a LAN, so this host may advertise the VIP by BGP."""
    KEPT = auto()
    """The router shuts down, and leaves its claim and its announcement for the next router process."""


_ANSWERING = frozenset({Phase.ADOPTED, Phase.OWNER, Phase.HANDING_OVER})


@dataclass(slots=True)
class _Watch:
    """An owner's heartbeat on its own VIP, which runs while another host may answer for the VIP too."""

    was_isolated: bool = False
    """Whether this host has been isolated, so that its term says nothing about who serves the clients."""
    has_reached_lan: bool = False
    check_lan_at: float = -inf
    contested_at: float = inf


@dataclass(slots=True)
class _Vip:
    address: IPAddress
    candidacy: Candidacy | None = None
    """None while no feature requests the VIP."""
    phase: Phase = Phase.IDLE
    term: int = 0
    is_provisional: bool = False
    published: VipClaim | None = None
    announced: AnnouncerKind | None = None
    has_had_owner: bool = False
    has_connections: bool = False
    """Whether this host has owned the VIP, and has not yet sent its connections to a later owner."""
    is_successor_ready: bool = False
    """Whether the first round of the current handover has ended."""
    has_stale_claims: bool = False
    failed_owner: tuple[PeerName, VipClaim] | None = None
    """The owner from which this host has taken over, with its last claim."""
    watch: _Watch | None = None
    probe_at: float = inf
    """The time at which the last probe counts as unanswered."""
    answering_mac: str | None = None
    remaining_probes: int = 0
    """The number of unanswered probes that the acquisition or the watch still needs."""
    backoff: IneligibilityReason | None = None
    is_partitioned: bool = False
    adopted_until: float = -inf
    backoff_until: float = -inf
    reassert_at: float = inf
    gateway_grace_until: float = inf
    successor_awaited_until: float = -inf
    abstain_until: float = -inf
    defended_at: float = -inf

    def wake_at(self, now: float) -> float:
        """Return the time at which a timer next needs the VIP to be reevaluated."""
        timers = (
            self.adopted_until,
            self.backoff_until,
            self.reassert_at,
            self.gateway_grace_until,
            self.successor_awaited_until,
            self.abstain_until,
        )
        return min(self.probe_at, min((time for time in timers if time > now), default=inf))

    @property
    def may_lack_clients(self) -> bool:
        """Return whether the claim is published as provisional: after a takeover, or after an isolation."""
        return self.is_provisional or (self.watch is not None and self.watch.was_isolated)

    def enter(self, phase: Phase) -> None:
        """Change the phase, and stop the probes of the previous phase."""
        self.phase = phase
        self.watch = self.answering_mac = None
        self.probe_at = inf
        self.is_successor_ready = False
        if phase not in _ANSWERING and phase is not Phase.ACQUIRING:
            self.term = 0
            self.is_provisional = False
            self.failed_owner = None
            self.successor_awaited_until = -inf


class VipLifecycle:
    """Decides when this host acquires, announces, hands over and releases each VIP."""

    def __init__(self, me: PeerName) -> None:
        self._local_peer = me
        self._observed = Observed(HostStates(frozenset({me})))
        self._vips: dict[IPAddress, _Vip] = {}
        self._wakeups: dict[IPAddress, float] = {}
        """The next wake-up of each VIP that has a timer. A heartbeat of the standby visits no other VIP."""
        self._monitor = OwnerMonitor(me)
        self._is_stopping = False
        self._now = -inf
        self._effects: list[Effect] = []
        self._successors: dict[IPAddress, PeerName] = {}
        self._new_owners: dict[IPAddress, PeerName] = {}
        self._lan_checks: dict[Nic, None] = {}

    def step(self, event: Event, now: float) -> list[Effect]:
        """Process an event, and return the effects that the caller must execute in order."""
        self._now = now
        if changed := self._apply(event):
            for vip in changed:
                self._advance(vip)
            self._monitor.set_groups(self._monitored_groups(), now)
            self._emit_batched_effects()
        effects, self._effects = self._effects, []
        return effects

    def deadline(self) -> float:
        """Return the time at which the caller must next pass a `Tick`."""
        return min(self._monitor.deadline(), min(self._wakeups.values(), default=inf))

    def phase(self, address: IPAddress) -> Phase:
        """Return what this host does for a VIP."""
        return self._vips[address].phase if address in self._vips else Phase.IDLE

    def vips_in(self, *phases: Phase) -> frozenset[IPAddress]:
        """Return the VIPs that are in any of these phases."""
        return frozenset(address for address, vip in self._vips.items() if vip.phase in phases)

    def contested_vips(self) -> frozenset[IPAddress]:
        """Return the owned VIPs for which another host may answer too. A gratuitous ARP would take its clients."""
        return frozenset(address for address in self._wakeups if self._vips[address].watch is not None)

    def vips_to_hand_over(self) -> frozenset[IPAddress]:
        """Return the released VIPs whose connections wait for a new owner."""
        return frozenset(address for address, vip in self._vips.items() if vip.has_connections and not vip.term)

    def failed_owners(self) -> Mapping[IPAddress, tuple[PeerName, VipClaim]]:
        """Return the host from which this host has taken over each VIP, with the last claim of that host."""
        return {address: vip.failed_owner for address, vip in self._vips.items() if vip.failed_owner is not None}

    # --- events --------------------------------------------------------------------------------------------------

    def _apply(self, event: Event) -> list[_Vip]:  # noqa: PLR0912 - one case for each event
        """Record an event. Return the VIPs that must be reevaluated."""
        match event:
            case Tick():
                return self._run_timers()
            case ProbeAnswered():
                return self._record_answer(event)
            case ConflictFound():
                return self._record_conflict(event)
            case Observed():
                return self._observe(event)
            case Adopted():
                return [self._adopt(address, offer, event.until) for address, offer in event.offers.items()]
            case WitnessReplied():
                self._monitor.record_witness(event.vip, event.peer, self._now, is_answered=event.is_answered)
                return []
            case LanReached():
                return self._record_lan_reached(event.nic)
            case DadProbed():
                return self._handle_dad_probe(event)
            case HandoverStarted():
                return self._record_handover_started(event.vips)
            case ProbeFailed():
                self._monitor.record_unsent_probe(event.address)
                return self._record_failure(event.address, event.error, Phase.ACQUIRING, Phase.BLOCKED)
            case AnnounceFailed():
                return self._record_failure(event.vip, event.error, Phase.OWNER)
            case Stopping():
                return self._stop(event.kept)
            case _:
                assert_never(event)

    def _observe(self, observed: Observed) -> list[_Vip]:
        self._observed = observed
        for address in (*observed.candidacies, *observed.announced):
            if address not in self._vips:
                self._vips[address] = _Vip(address)
        for address, vip in self._vips.items():
            vip.candidacy = observed.candidacies.get(address)
            vip.announced = observed.announced.get(address)
        return [*self._vips.values()]

    def _adopt(self, address: IPAddress, offer: VipClaim, until: float) -> _Vip:
        self._vips[address] = vip = _Vip(
            address,
            phase=Phase.ADOPTED,
            announced=AnnouncerKind.LAYER2,
            has_had_owner=True,
            has_connections=True,
            adopted_until=until,
        )
        vip.term = next_term({}) + 1
        self._publish(vip, self._claim(vip, offer))
        return vip

    def _run_timers(self) -> list[_Vip]:
        due = [self._vips[address] for address, time in self._wakeups.items() if time <= self._now]
        for vip in due:
            if vip.probe_at <= self._now:
                self._evaluate_probe(vip)
        for group in self._monitor.tick(self._observed.hosts, self._now, self._effects):
            self._effects.append(ReportFailover(group.owner, group.vips))
            for vip in (self._vips[address] for address in group.vips):
                claims = self._peer_claims(vip)
                self._start_acquiring(vip, next_term(claims))
                vip.is_provisional = True
                vip.failed_owner = group.owner, claims[group.owner]
                due.append(vip)
        return due

    def _record_answer(self, answer: ProbeAnswered) -> list[_Vip]:
        self._monitor.record_answer(answer.address, answer.sender_ip, self._observed.hosts, self._now)
        vip = self._vips.get(answer.address)
        if vip is not None and vip.probe_at < inf:
            vip.answering_mac = answer.mac
        return []

    def _record_conflict(self, conflict: ConflictFound) -> list[_Vip]:
        """Start to watch a VIP. A running watch has newer answers."""
        vip = self._vips.get(conflict.vip)
        if vip is None or vip.phase is not Phase.OWNER or vip.watch is not None:
            return []
        vip.watch = _Watch()
        vip.answering_mac = conflict.mac
        self._evaluate_probe(vip)
        return [vip]

    def _record_lan_reached(self, nic: Nic) -> list[_Vip]:
        for vip in self._vips.values():
            if vip.watch is not None and vip.candidacy is not None and vip.candidacy.nic == nic:
                vip.watch.has_reached_lan = True
        return []

    def _handle_dad_probe(self, probe: DadProbed) -> list[_Vip]:
        """Let a partitioned peer that reaches a backend take over, if this host reaches none. Else defend the VIP."""
        vip, peer = self._vips.get(probe.vip), self._observed.peer_by_mac.get(probe.mac)
        if vip is None or vip.candidacy is None or peer is None:
            return []
        if vip.candidacy.are_backends_unreachable and peer not in self._observed.hosts.connected:
            vip.is_partitioned = True
            return [vip]
        if vip.phase is Phase.OWNER and vip.watch is None and self._now >= vip.defended_at + DEFENCE_INTERVAL_S:
            vip.defended_at = self._now
            self._effects.append(SendGratuitous(vip.address))
        return []

    def _record_handover_started(self, addresses: Iterable[IPAddress]) -> list[_Vip]:
        vips = [self._vips[address] for address in addresses if self.phase(address) is Phase.HANDING_OVER]
        for vip in vips:
            vip.is_successor_ready = True
        return vips

    def _record_failure(self, address: IPAddress, error: str, *phases: Phase) -> list[_Vip]:
        if self.phase(address) not in phases:
            return []
        self._back_off(self._vips[address], IneligibilityReason(IneligibilityCode.OTHER, (error,)))
        return [self._vips[address]]

    def _stop(self, kept: frozenset[IPAddress]) -> list[_Vip]:
        self._is_stopping = True
        for vip in self._vips.values():
            if vip.address in kept and vip.phase in (Phase.ADOPTED, Phase.OWNER, Phase.ANYCAST):
                vip.enter(Phase.KEPT)
                vip.has_connections = False
        return [*self._vips.values()]

    # --- probes --------------------------------------------------------------------------------------------------

    def _probe(self, vip: _Vip, timeout_at: float, *, with_dad: bool = False) -> None:
        """Probe a VIP. A host that reaches no backend sends no DAD query, which asks the owner for the VIP."""
        vip.answering_mac = None
        vip.probe_at = timeout_at
        if vip.candidacy is not None and vip.candidacy.nic is not None:
            with_dad = with_dad and not vip.candidacy.are_backends_unreachable
            self._effects.append(Probe(vip.candidacy.nic, vip.address, with_dad))

    def _start_acquiring(self, vip: _Vip, term: int) -> None:
        hosts = self._observed.hosts
        needs_all_probes = vip.phase is Phase.BLOCKED or not vip.has_had_owner  # a busy router may miss a probe
        vip.enter(Phase.ACQUIRING)
        vip.term = term
        vip.is_provisional |= hosts.is_isolated or hosts.is_alone
        vip.remaining_probes = FIRST_PROBES if needs_all_probes else 1
        self._probe(vip, self._now + PROBE_TIMEOUT_S)

    def _evaluate_probe(self, vip: _Vip) -> None:
        """Act on the answer to the last probe of a VIP, or on the lack of an answer."""
        mac = vip.answering_mac
        peer = None if mac is None else self._observed.peer_by_mac.get(mac)
        if mac is not None and peer is None:
            self._effects.append(ReportConflict(vip.address, mac))
            self._back_off(vip, IneligibilityReason(IneligibilityCode.ADDRESS_CONFLICT, (mac,)))
        elif vip.watch is not None:
            self._evaluate_watch(vip, vip.watch, peer)
        elif peer is not None:
            self._yield_to_peer(vip, peer)
        elif vip.phase is Phase.BLOCKED:
            self._start_acquiring(vip, next_term(self._peer_claims(vip)))
        elif vip.remaining_probes > 1:
            vip.remaining_probes -= 1
            self._probe(vip, self._now + PROBE_TIMEOUT_S)
        else:
            vip.enter(Phase.OWNER)
            vip.has_had_owner = vip.has_connections = True
            self._announce(vip, AnnouncerKind.LAYER2)

    def _evaluate_watch(self, vip: _Vip, watch: _Watch, rival: PeerName | None) -> None:
        if rival is None:
            vip.remaining_probes = vip.remaining_probes - 1 if self._is_silence_conclusive(vip, watch) else QUIET_PROBES
        elif vip.is_provisional or self._has_lost_conflict(vip, watch, rival):
            self._yield_to_peer(vip, rival)
            return
        else:
            vip.remaining_probes = QUIET_PROBES
        if vip.remaining_probes:
            self._continue_watch(vip, watch)
            return
        vip.enter(Phase.OWNER)
        vip.is_provisional = False
        self._effects.append(SendGratuitous(vip.address))

    def _continue_watch(self, vip: _Vip, watch: _Watch) -> None:
        self._probe(vip, next_heartbeat_at(self._now))
        nic = None if vip.candidacy is None else vip.candidacy.nic
        if nic is not None and vip.is_provisional and not watch.has_reached_lan and self._now >= watch.check_lan_at:
            watch.check_lan_at = self._now + LAN_CHECK_INTERVAL_S
            self._lan_checks[nic] = None

    def _is_silence_conclusive(self, vip: _Vip, watch: _Watch) -> bool:
        """Return whether a probe without an answer shows that no other host serves the clients."""
        hosts = self._observed.hosts
        if hosts.is_isolated:
            return False
        if not vip.is_provisional or watch.has_reached_lan:
            return True
        return not hosts.is_alone and not any(claim.term for claim in self._peer_claims(vip).values())

    def _has_lost_conflict(self, vip: _Vip, watch: _Watch, rival: PeerName) -> bool:
        """Return whether this owner yields to a peer that answers too."""
        watch.contested_at = min(watch.contested_at, self._now)
        claim = self._peer_claims(vip).get(rival)
        do_terms_decide = rival in self._observed.hosts.connected and not watch.was_isolated
        if claim is not None and 0 < claim.term < vip.term and not watch.was_isolated:
            self._effects.append(SendGratuitous(vip.address))
        timeout_s = conflict_timeout_s(vip.address, self._local_peer, rival, claim)
        return not do_terms_decide and self._now >= watch.contested_at + timeout_s

    def _yield_to_peer(self, vip: _Vip, peer: PeerName) -> None:
        """Leave a VIP to the peer that answers for it. The DAD query makes that peer send a gratuitous ARP."""
        if vip.phase is Phase.OWNER and not wins_tie(vip.address, self._local_peer, peer):
            vip.abstain_until = self._now + YIELD_S  # if both owners yield, only one of them acquires the VIP again
        vip.enter(Phase.BLOCKED)
        self._withdraw(vip, None)
        self._probe(vip, next_heartbeat_at(self._now), with_dad=True)

    def _back_off(self, vip: _Vip, reason: IneligibilityReason) -> None:
        vip.backoff = reason
        vip.backoff_until = self._now + BACKOFF_S
        vip.probe_at = inf

    # --- election ------------------------------------------------------------------------------------------------

    def _advance(self, vip: _Vip) -> None:
        """Reevaluate a VIP, and bring its announcement, its claim and its timer up to date."""
        claims = self._peer_claims(vip)
        vip.has_had_owner = vip.has_had_owner or any(claim.is_owner for claim in claims.values())
        if vip.failed_owner is not None and claims.get(vip.failed_owner[0]) != vip.failed_owner[1]:
            vip.failed_owner = None
        if vip.phase is Phase.ADOPTED:
            self._advance_adoption(vip, claims)
        if vip.phase not in (Phase.ADOPTED, Phase.KEPT):
            if vip.candidacy is None:
                self._forget(vip)
                return
            self._run_election(vip, vip.candidacy, claims)
        if (wake_at := vip.wake_at(self._now)) < inf:
            self._wakeups[vip.address] = wake_at
        else:
            self._wakeups.pop(vip.address, None)

    def _advance_adoption(self, vip: _Vip, claims: Claims) -> None:
        """Claim a VIP of the previous router process, unless a connected peer has taken it over.

        The claim does not wait for the sync, because peers that restart at the same time would elect another owner.
        """
        hosts = self._observed.hosts
        owner = owner_of(vip.address, {peer: claim for peer, claim in claims.items() if not claim.is_provisional})
        if owner in hosts.connected:
            vip.term = 0
        elif vip.term < next_term(claims):
            vip.term = next_term(claims) + 1  # outranks a peer that claims the VIP at the same time
        assert vip.published is not None
        self._publish(vip, self._claim(vip, vip.published))
        is_requested = vip.candidacy is not None and self._observed.is_synced
        if is_requested or self._is_stopping or vip.announced is None or self._now >= vip.adopted_until:
            vip.adopted_until = -inf
            vip.is_provisional = hosts.is_isolated or hosts.is_alone
            vip.enter(Phase.OWNER if vip.term else Phase.IDLE)

    def _forget(self, vip: _Vip) -> None:
        self._withdraw(vip, None)
        self._publish(vip, None)
        del self._vips[vip.address]
        self._wakeups.pop(vip.address, None)

    def _run_election(self, vip: _Vip, candidacy: Candidacy, claims: Claims) -> None:
        offer = candidacy.offer
        if (reason := self._ineligibility_reason(vip, candidacy, claims)) != offer.ineligibility_reason:
            offer = replace(offer, ineligibility_reason=reason)
        if vip.term:
            self._decide_as_claimant(vip, candidacy, offer, self._ignore_challengers(vip, claims))
        if not vip.term:
            self._decide_as_candidate(vip, candidacy, offer, claims)
        if vip.phase is Phase.ANYCAST:
            self._announce(vip, AnnouncerKind.BGP)
        elif vip.phase not in _ANSWERING:
            self._withdraw(vip, reason)
        self._publish(vip, None if self._is_stopping and not vip.term else self._claim(vip, offer))

    def _ineligibility_reason(self, vip: _Vip, candidacy: Candidacy, claims: Claims) -> IneligibilityReason | None:
        """Return why this host is ineligible, from its own state, its last failure, and the claims of its peers."""
        offer, connected = candidacy.offer, self._observed.hosts.connected
        others = [claim for peer, claim in claims.items() if peer in connected]
        vip.is_partitioned = candidacy.are_backends_unreachable and (
            vip.is_partitioned or any(claim.ineligibility_reason == PARTITIONED for claim in others)
        )
        if vip.backoff is not None and (self._now >= vip.backoff_until or self._is_conflict_with_peer(vip.backoff)):
            vip.backoff = None
        rivals = [claim for claim in others if claim.is_candidate]
        if offer.reaches_gateway is False and any(claim.reaches_gateway for claim in rivals):
            vip.gateway_grace_until = min(vip.gateway_grace_until, self._now + GATEWAY_GRACE_S)
        elif offer.reaches_gateway is not False or self._now < vip.gateway_grace_until:
            vip.gateway_grace_until = inf
        if not offer.is_candidate:
            return offer.ineligibility_reason
        if self._is_stopping:
            return STOPPING
        if vip.is_partitioned:
            return PARTITIONED
        has_lost_gateway = self._now >= vip.gateway_grace_until
        return vip.backoff or outranked_reason(vip.address, offer, rivals, has_lost_gateway=has_lost_gateway)

    def _is_conflict_with_peer(self, reason: IneligibilityReason) -> bool:
        """Return whether newer gossip shows that the machine of an address conflict is a peer."""
        is_conflict = reason.code is IneligibilityCode.ADDRESS_CONFLICT
        return is_conflict and reason.message_args[0] in self._observed.peer_by_mac

    def _ignore_challengers(self, vip: _Vip, claims: Claims) -> Claims:
        """Return the claims that can displace this host. If another claim outranks this owner for long, outbid it."""
        challengers = [
            peer
            for peer, claim in claims.items()
            if vip.phase in _ANSWERING
            and claim.term >= vip.term
            and (not claim.is_owner or (claim.is_provisional and not vip.is_provisional))
        ]
        if not challengers:
            vip.reassert_at = inf
            return claims
        remaining = {peer: claim for peer, claim in claims.items() if peer not in challengers}
        vip.reassert_at = min(vip.reassert_at, self._now + REASSERT_S)
        if self._now >= vip.reassert_at and next_term(remaining) <= vip.term and not vip.may_lack_clients:
            vip.term = next_term(claims)
            vip.reassert_at = inf
        return remaining

    def _decide_as_claimant(self, vip: _Vip, candidacy: Candidacy, offer: VipClaim, peer_claims: Claims) -> None:
        me, connected = self._local_peer, self._observed.hosts.connected
        claims = {**peer_claims, me: self._claim(vip, offer)}
        action = decide_election_action(vip.address, me, claims, connected, candidacy.preferred_owners)
        if highest_term_claimant(vip.address, claims) != me or self._has_met_owner(vip, peer_claims):
            vip.enter(Phase.IDLE)
        elif vip.phase is Phase.HANDING_OVER and not vip.is_successor_ready:
            return
        elif action is ElectionAction.KEEP:
            self._keep(vip, peer_claims)
        elif vip.phase is Phase.HANDING_OVER or not vip.has_connections:
            vip.enter(Phase.IDLE)
        elif successor := select_successor(vip.address, claims, connected, candidacy.preferred_owners, me):
            vip.enter(Phase.HANDING_OVER)
            self._successors[vip.address] = successor
        elif not self._awaits_successor(vip, offer, peer_claims):
            vip.enter(Phase.IDLE)

    def _has_met_owner(self, vip: _Vip, claims: Claims) -> bool:
        """Return whether this host took a VIP for vacant, and has since learned the claim of a connected owner."""
        if vip.phase is not Phase.ACQUIRING or vip.has_connections or vip.failed_owner is not None:
            return False
        return owner_of(vip.address, claims) in self._observed.hosts.connected

    def _keep(self, vip: _Vip, claims: Claims) -> None:
        vip.successor_awaited_until = -inf
        if vip.phase is Phase.ACQUIRING:
            return
        if vip.announced is None:  # the lease has expired during a stall, so another host may answer by now
            self._start_acquiring(vip, vip.term)
            return
        if vip.phase is Phase.HANDING_OVER:
            vip.enter(Phase.OWNER)
        if vip.watch is None and (vip.is_provisional or self._observed.hosts.is_isolated):
            vip.watch = _Watch()
            vip.remaining_probes = QUIET_PROBES
            self._continue_watch(vip, vip.watch)
        if vip.watch is not None and self._observed.hosts.is_isolated:
            vip.watch.was_isolated = True
        had_stale_claims = vip.has_stale_claims
        vip.has_stale_claims = any(claim.is_owner for claim in claims.values())
        if had_stale_claims and not vip.has_stale_claims and vip.watch is None:
            self._effects.append(SendGratuitous(vip.address))

    def _awaits_successor(self, vip: _Vip, offer: VipClaim, claims: Claims) -> bool:
        """Return whether an owner that can still serve keeps its VIP, because another host will soon be eligible.

        That host's router is restarting, or this owner has outranked the host until now.
        """
        hosts = self._observed.hosts
        if vip.announced is None or offer.ineligibility_reason not in (DRAINED, EXCLUDED, STOPPING):
            return False
        if hosts.restarting and not self._is_stopping:
            vip.successor_awaited_until = inf
        elif vip.successor_awaited_until > -inf:
            vip.successor_awaited_until = min(vip.successor_awaited_until, self._now + FIRST_CLAIM_S)
        elif any(is_outranked(claim) for peer, claim in claims.items() if peer in hosts.connected):
            vip.successor_awaited_until = self._now + FIRST_CLAIM_S
        return self._now < vip.successor_awaited_until

    def _decide_as_candidate(self, vip: _Vip, candidacy: Candidacy, offer: VipClaim, claims: Claims) -> None:
        me, connected = self._local_peer, self._observed.hosts.connected
        owner = owner_of(vip.address, claims)
        if vip.has_connections and owner is not None and owner in connected:
            vip.has_connections = False
            self._new_owners[vip.address] = owner
        action = decide_election_action(vip.address, me, {**claims, me: offer}, connected, candidacy.preferred_owners)
        if self._now < vip.abstain_until:
            vip.enter(Phase.IDLE)
        elif action is ElectionAction.MONITOR:
            vip.enter(Phase.STANDBY)
        elif action is not ElectionAction.ACQUIRE:
            is_anycast = offer.is_anycast and owner is None and not self._is_stopping
            vip.enter(Phase.ANYCAST if is_anycast else Phase.IDLE)
        elif vip.phase is not Phase.BLOCKED:
            self._start_acquiring(vip, next_term(claims))

    # --- effects -------------------------------------------------------------------------------------------------

    def _peer_claims(self, vip: _Vip) -> Claims:
        claims = self._observed.claims.get(vip.address, {})
        return {peer: claim for peer, claim in claims.items() if peer != self._local_peer}

    def _claim(self, vip: _Vip, offer: VipClaim) -> VipClaim:
        is_owner = vip.term > 0 and vip.phase in _ANSWERING
        if (offer.term, offer.is_owner, offer.is_provisional) == (vip.term, is_owner, vip.may_lack_clients):
            return offer
        return replace(offer, term=vip.term, is_owner=is_owner, is_provisional=vip.may_lack_clients)

    def _publish(self, vip: _Vip, claim: VipClaim | None) -> None:
        if claim != vip.published:
            vip.published = claim
            self._effects.append(Publish(vip.address, claim))

    def _announce(self, vip: _Vip, kind: AnnouncerKind) -> None:
        if vip.announced is not kind:
            self._withdraw(vip, None)
            vip.announced = kind
            self._effects.append(Announce(vip.address, kind))

    def _withdraw(self, vip: _Vip, reason: IneligibilityReason | None) -> None:
        if vip.announced is not None:
            self._effects.append(Withdraw(vip.address, vip.announced, reason))
            vip.announced = None

    def _emit_batched_effects(self) -> None:
        """Emit one effect for all VIPs that move together, because each round of a handover reads all of conntrack."""
        self._effects += map(CheckLan, self._lan_checks)
        if self._successors:
            self._effects.append(StartHandover(self._successors))
        if self._new_owners:
            self._effects.append(FinishHandover(self._new_owners))
        self._lan_checks, self._successors, self._new_owners = {}, {}, {}

    def _monitored_groups(self) -> list[MonitoredVipGroup]:
        """Group the VIPs for which this host is the standby. A disconnected owner may have released any of its VIPs."""
        members: dict[tuple[PeerName, Nic, bool, bool, IPAddress | None], list[IPAddress]] = {}
        for address, vip in self._vips.items():
            if vip.phase is not Phase.STANDBY or vip.candidacy is None or vip.candidacy.nic is None:
                continue
            claims = self._peer_claims(vip)
            owner = highest_term_claimant(address, claims)
            assert owner is not None
            is_connected = owner in self._observed.hosts.connected
            sends_dad = not is_connected and not vip.candidacy.are_backends_unreachable
            key = owner, vip.candidacy.nic, sends_dad, not claims[owner].is_owner, None if is_connected else address
            members.setdefault(key, []).append(address)
        return [
            MonitoredVipGroup(owner, nic, tuple(vips), sends_dad, is_being_acquired)
            for (owner, nic, sends_dad, is_being_acquired, _), vips in members.items()
        ]
