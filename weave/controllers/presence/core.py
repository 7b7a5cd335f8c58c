"""The state machine that decides the state of each host, and whether this host is isolated. No I/O.

It has three sources: the mesh, the announcements of stopping routers, and probes. While the mesh does not reach a
host's router, the shell probes that host's containers through the tunnel. While no host answers, it probes the LAN.

    mesh         announced   probes     state
    connected                           up; rebooted while the entries of the previous boot remain
    lost         nothing     answered   up
    lost         nothing     silent     unreachable
    lost         restart                restarting for `HOLD_S`, then as without an announcement
    lost         stop                   stopped

Invariants: a host keeps serving until its probes have a verdict. A host fails only while this host has proof that
another host or the LAN answers.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from math import inf

from weave.api.presence import HostState
from weave.controllers.presence import limits
from weave.controllers.presence.liveness import Liveness
from weave.controllers.presence.observations import Boot, MeshObservation
from weave.controllers.presence.view import Hosts, Presence
from weave.mesh.limits import HOST_DEAD_AFTER_S
from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class Probes:
    """The probes to send, or the probes that were answered."""

    hosts: Collection[PeerName] = ()
    includes_lan: bool = False


@dataclass(slots=True)
class _Outage:
    """A period in which the mesh does not reach a host's router."""

    began_at: float
    tunnel: Liveness
    silent_since: float
    """The start of the hold times: the loss of the router, the last answer, or the end of an isolation."""
    fails_at: float

    @property
    def is_carrying(self) -> bool:
        return self.tunnel.is_alive is not False


@dataclass(slots=True)
class _Host:
    observation: MeshObservation
    outage: _Outage | None = None
    announced: HostState | None = None
    """The state that the current router process has announced for the time after its exit."""
    announced_at: float = -inf
    boot: Boot | None = None
    rebooted_at: float | None = None
    reconnected_at: float = -inf


class PresenceCore:
    """Tracks the other hosts. Call `snapshot` after each event, and `tick` at `deadline`."""

    def __init__(
        self, local_peer: PeerName, has_entries_before: Callable[[PeerName, int], bool], *, expects_peers: bool
    ) -> None:
        """`has_entries_before` returns whether the local replica has entries of a host from before an incarnation."""
        self._local_peer = local_peer
        self._has_entries_before = has_entries_before
        self._expects_peers = expects_peers
        self._hosts: dict[PeerName, _Host] = {}
        self._removed: Hosts = frozenset()
        self._lan: Liveness | None = None
        """None while the LAN needs no probes."""
        self._starting_until = inf
        self._now = -inf

    # --- events --------------------------------------------------------------------------------------------------

    def observe(self, observations: Mapping[PeerName, MeshObservation], now: float) -> None:
        """Replace what the mesh knows about the other hosts. Forget the hosts that the mesh has forgotten.

        A host stays unknown until it is connected, because its peer record may arrive before its links.
        """
        self._hosts = {
            peer: self._hosts.get(peer) or _Host(seen)
            for peer, seen in observations.items()
            if seen.is_connected or peer in self._hosts
        }
        for peer, host in self._hosts.items():
            _observe(host, observations[peer], now)
        self._advance(now)

    def record_announcement(self, peer: PeerName, state: HostState, now: float) -> None:
        """Record that a host's router is about to restart or to stop."""
        if peer in self._hosts:
            self._hosts[peer].announced = state
            self._hosts[peer].announced_at = now
        self._advance(now)

    def set_removed_hosts(self, peers: Hosts, now: float) -> None:
        """Set the hosts that an operator has removed. A host whose router is connected does not count as removed."""
        self._removed = peers
        self._advance(now)

    def record_initial_sync(self, now: float) -> None:
        """Record that this router has its peers' state. The hosts that are missing get `HOLD_S` to return."""
        self._starting_until = now + limits.HOLD_S
        self._advance(now)

    def tick(self, answered: Probes, now: float) -> Probes:
        """Record the answers since the last call, and return the probes to send."""
        due = []
        for peer, outage in self._outages():
            if peer in answered.hosts:
                outage.tunnel.record_answer(now, limits.TUNNEL_PROBE_INTERVAL_S)
                outage.silent_since = now
                outage.fails_at = now + limits.FAIL_AFTER_S
            is_recent = now < outage.silent_since + limits.HOLD_S
            interval_s = limits.TUNNEL_PROBE_INTERVAL_S if is_recent else limits.SILENT_PROBE_INTERVAL_S
            if outage.tunnel.take_probe(now, interval_s):
                due.append(peer)
        if self._lan is not None and answered.includes_lan:
            self._lan.record_answer(now, limits.LAN_PROBE_INTERVAL_S)
        is_lan_due = self._lan is not None and self._lan.take_probe(now, limits.LAN_PROBE_INTERVAL_S)
        self._advance(now)
        return Probes(sorted(due), is_lan_due)

    def _advance(self, now: float) -> None:
        self._now = now
        for peer, host in self._hosts.items():
            if host.rebooted_at is not None and self._has_replaced_previous_boot(peer, host, host.rebooted_at):
                host.rebooted_at = None
        if self._reaches_any_host() or not self._misses_any_host():
            self._lan = None
        elif self._lan is None:
            self._lan = Liveness(now)
        if self._is_isolated:
            self._restart_hold_times(now)

    def _has_replaced_previous_boot(self, peer: PeerName, host: _Host, rebooted_at: float) -> bool:
        if self._now < rebooted_at + limits.MIN_REBOOTED_S:
            return False
        is_overdue = self._now >= rebooted_at + limits.HOLD_S
        return is_overdue or host.boot is None or not self._has_entries_before(peer, host.boot.incarnation)

    def _restart_hold_times(self, now: float) -> None:
        """Restart the hold times that have not ended: the silence of other hosts proves nothing during an isolation."""
        if now < self._starting_until < inf:
            self._starting_until = now + limits.HOLD_S
        for _, outage in self._outages():
            if now < outage.silent_since + limits.HOLD_S:
                outage.silent_since = now
                outage.fails_at = now + limits.RECOVERY_S

    # --- results -------------------------------------------------------------------------------------------------

    @property
    def is_probing(self) -> bool:
        """Return whether any host or the LAN is being probed."""
        return self._lan is not None or any(self._outages())

    def deadline(self) -> float:
        """Return the time at which `tick` must run next; infinity while all hosts are connected."""
        probes = [outage.tunnel.next_probe_at for _, outage in self._outages()]
        if self._lan is not None:
            probes.append(self._lan.next_probe_at)
        timers = [self._starting_until, *(outage.fails_at for _, outage in self._outages())]
        for host in self._hosts.values():
            timers.append(host.reconnected_at + limits.RESYNC_NAMES_S)
            if host.rebooted_at is not None:
                timers.append(self._now + limits.PROBE_SLOT_S)
        return min([*probes, *(timer for timer in timers if timer > self._now)], default=inf)

    def snapshot(self) -> Presence:
        """Return the state of all hosts at the last event."""
        now = self._now
        local = frozenset({self._local_peer})
        states = dict.fromkeys(sorted(self._removed - local), HostState.REMOVED)  # the mesh may have forgotten them
        states |= {peer: self._state_of(peer, host) for peer, host in sorted(self._hosts.items())}
        void = frozenset(peer for peer, state in states.items() if state in (HostState.REBOOTED, HostState.REMOVED))
        connected = local.union(peer for peer, host in self._hosts.items() if host.outage is None)
        silent = {peer: outage for peer, outage in self._outages() if not outage.is_carrying}
        carrying = local.union(states.keys() - void - silent.keys())
        stopped = frozenset(peer for peer in carrying - local if states[peer] is HostState.STOPPED)
        may_fail = self._lan is None or self._lan.is_alive is True
        return Presence(
            self._local_peer,
            {self._local_peer: HostState.UP, **states},
            connected=connected,
            reconnected=frozenset(
                peer for peer in connected - local if now < self._hosts[peer].reconnected_at + limits.RESYNC_NAMES_S
            ),
            carrying=carrying,
            unverified=frozenset(peer for peer, outage in self._outages() if outage.tunnel.is_alive is None),
            serving=carrying - stopped,
            standby=stopped.union(_silent_for_less_than(silent, limits.HOLD_S, now)),
            retained=carrying.union(_silent_for_less_than(silent, limits.RETAIN_S, now)),
            failed=void.union(peer for peer, outage in silent.items() if may_fail and now >= outage.fails_at),
            is_isolated=self._is_isolated,
            is_starting=now < self._starting_until,
        )

    def _state_of(self, peer: PeerName, host: _Host) -> HostState:
        if host.outage is None:
            return HostState.UP if host.rebooted_at is None else HostState.REBOOTED
        if peer in self._removed:
            return HostState.REMOVED
        if host.announced is HostState.STOPPED:
            return HostState.STOPPED
        if host.announced is HostState.RESTARTING and self._now < host.outage.began_at + limits.HOLD_S:
            return HostState.RESTARTING
        return HostState.UP if host.outage.is_carrying else HostState.UNREACHABLE

    def _outages(self) -> Iterator[tuple[PeerName, _Outage]]:
        """Yield the hosts that the mesh does not reach, and that have not been removed."""
        for peer, host in self._hosts.items():
            if host.outage is not None and peer not in self._removed:
                yield peer, host.outage

    def _reaches_any_host(self) -> bool:
        return any(host.outage is None for host in self._hosts.values()) or any(
            outage.tunnel.is_alive for _, outage in self._outages()
        )

    def _misses_any_host(self) -> bool:
        return any(self._outages()) or (self._expects_peers and self._now < self._starting_until < inf)

    @property
    def _is_isolated(self) -> bool:
        return self._lan is not None and self._lan.is_alive is False


def _observe(host: _Host, seen: MeshObservation, now: float) -> None:
    if seen.uid != host.observation.uid:
        host.announced = None
    host.observation = seen
    if seen.is_connected:
        _record_connection(host, now)
    elif host.outage is None:
        _record_loss(host, now)


def _record_connection(host: _Host, now: float) -> None:
    if host.outage is not None:
        host.outage = host.announced = None
        host.reconnected_at = now
    boot = host.observation.boot
    if boot is not None and host.boot is not None and boot.boot_id != host.boot.boot_id:
        host.rebooted_at = now
    host.boot = boot


def _record_loss(host: _Host, now: float) -> None:
    if host.rebooted_at is not None:  # the entries of the previous boot stay void
        host.rebooted_at = None
        host.outage = _Outage(-inf, Liveness(now, is_alive=False), -inf, -inf)
        return
    last_seen_at = max(now - HOST_DEAD_AFTER_S, host.announced_at)  # the mesh may have waited for an answer
    host.outage = _Outage(now, Liveness(now), now, last_seen_at + limits.FAIL_AFTER_S)


def _silent_for_less_than(outages: Mapping[PeerName, _Outage], limit_s: float, now: float) -> Iterator[PeerName]:
    return (peer for peer, outage in outages.items() if now < outage.silent_since + limit_s)
