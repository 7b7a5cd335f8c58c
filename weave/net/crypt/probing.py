"""Health-check one tunnel with probes: verify the tunnel, detect failure, and retry with backoff. No I/O.

    proving -> proven    a small and a large probe were answered
    proving -> failed    timeout
    proven  -> failed    several probes in a row were lost, or the recent loss rate is high
    failed  -> proving   the backoff has ended, or a probe from the peer has arrived

A tunnel is used only while it is in the state `proven` at both ends; each end reports that state in its probes. So no
packet enters a tunnel that might not work, and both ends fail over together. While the peer's router is down
(*suspended*), missing answers are ignored and a proven tunnel stays in use, because the kernels carry the traffic. A
restarted router must exchange keys before it can answer probes, so the tunnel also stays in use until the first answer
or a timeout.

An overloaded host answers late and runs its own timers late. Neither counts as loss: a late answer is accepted, the
timeout adapts to it, and the time during which the local process stalled is ignored.

A tunnel that failed because of high loss must show low loss before it is used again. Probes from the peer do not
shorten its backoff.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf

from weave.net.crypt import limits
from weave.net.crypt.probe_messages import TOKEN_BYTES

PROVING = "proving"
VERIFIED = "proven"
FAILED = "failed"

NEVER_ANSWERED = "no probe was answered: a firewall or NAT may drop the packets"
NO_LONGER_ANSWERED = "probes are no longer answered: a firewall or NAT may drop the packets"
LARGE_DROPPED = "large packets vanish on the way: reduce --mtu, or fix the MTU of the underlay network"
"""`weave check` matches the part before the colon."""


@dataclass(frozen=True, slots=True)
class ProbeToSend:
    """A probe to send."""

    nonce: bytes
    is_large: bool


class AdaptiveProbeTimeout:
    """The adaptive timeout for tunnel probes to one peer.

    As in TCP (RFC 6298), the timeout adapts to the measured RTT. Otherwise an overloaded host would fail over from its
    kernel tunnel to the user-space tunnel, which would increase its load.
    """

    def __init__(self) -> None:
        self._peak_rtt_s = 0.0
        """The slowest recent round trip, which decays with each new sample."""

    @property
    def timeout_s(self) -> float:
        """Return the time after which a probe counts as lost."""
        return max(limits.ANSWER_S, min(limits.MAX_ANSWER_S, limits.SLOW_FACTOR * self._peak_rtt_s))

    @property
    def timeout_factor(self) -> float:
        """Return the ratio of the current probe timeout to the default probe timeout."""
        return self.timeout_s / limits.ANSWER_S

    def add_sample(self, rtt_s: float) -> None:
        """Update the timeout from an RTT sample, including samples from late replies."""
        self._peak_rtt_s = max(rtt_s, self._peak_rtt_s * limits.SLOW_DECAY)


class TunnelMonitor:
    """The state of one tunnel to one peer."""

    def __init__(
        self, now: float, entropy: Callable[[int], bytes], slots_s: Sequence[float] = (limits.PROBE_SLOT_S,)
    ) -> None:
        """Start monitoring an unverified tunnel.

        Periodic probes are aligned to multiples of the longest of `slots_s` that fits into the probe interval.
        """
        self.probe_state = PROVING
        self.unusable_reason = "no probe has been answered yet"
        """Why the tunnel is not used, as shown to the operator."""
        self.rtt_s: float | None = None
        self.loss_rate = 0.0
        """The probe loss rate, as an exponentially weighted moving average that excludes past outages."""
        self._loss_rate_at_last_reply = 0.0
        self._outage_ended_at = -inf
        self._random_bytes = entropy
        self._slots_s = slots_s
        self._probes_in_flight: dict[bytes, tuple[float, bool]] = {}
        self._overdue_probes: dict[bytes, tuple[float, bool]] = {}
        """Lost probes whose answers may still arrive."""
        self._timeout = AdaptiveProbeTimeout()
        self._answered_probe_sizes: set[bool] = set()
        """The probe sizes (True: large, False: small) that were answered in the current `proving` state."""
        self._lost_small_probes = 0
        self._lost_large_probes = 0
        self._probe_loss_history: deque[bool] = deque(maxlen=limits.PROBES_KEPT)
        """For each of the latest small probes, whether it was lost."""
        self._is_lossy = False
        """Whether the tunnel failed because of high packet loss."""
        self._rounds_since_large_probe = 0
        self._sent_bytes = 0
        self._is_idle = False
        self._next_probe_at = now
        self._initial_probing_since = now
        self._retry_at = -inf
        """When to try a failed tunnel again."""
        self._backoff_s = limits.FIRST_RETRY_S
        self._tunnel_failed_at = -inf
        self._local_probes_passed_at = inf
        self._peer_probes_passed_at = -inf
        self._send_error = ""
        self._is_peer_unreachable = False
        self.probe_interval_factor = 1.0
        """The probe interval as a multiple of the default interval."""
        self._peer_restart_grace_until = -inf
        """The end of the grace period for unanswered probes after the peer's router comes back up."""

    def is_usable(self, now: float) -> bool:
        """Return whether both peers have verified the tunnel with probes."""
        if self.probe_state != VERIFIED or self._peer_probes_passed_at == -inf:
            return False
        return (
            self._is_peer_unreachable
            or now < self._peer_restart_grace_until
            or now < self._peer_probe_pass_expires_at()
        )

    @property
    def has_failed(self) -> bool:
        """Return whether the tunnel has failed and has not been verified since. This includes the retries."""
        return self.probe_state != VERIFIED and self._tunnel_failed_at != -inf

    @property
    def consecutive_losses(self) -> int:
        """Return how many of the latest small probes were lost in a row."""
        return self._lost_small_probes

    def deadline(self) -> float:
        """Return the time at which `tick` must run next."""
        if self._is_peer_unreachable:
            return inf
        if self.probe_state == FAILED:
            return self._retry_at
        lost = min((sent_at for sent_at, _ in self._probes_in_flight.values()), default=inf) + self._timeout.timeout_s
        ends = self._initial_probing_deadline() if self.probe_state == PROVING else inf
        fades = self._peer_probe_pass_expires_at()
        return min(self._next_probe_at, lost, ends, fades if fades > self._next_probe_at else inf)

    def tick(self, now: float) -> list[ProbeToSend]:
        """Return the probes to send now."""
        if self._is_peer_unreachable:
            return []
        self._extend_timeouts_after_stall(now - self.deadline())
        if self.probe_state == FAILED:
            if now < self._retry_at:
                return []
            self._start_initial_probing(now)
        self._count_lost_probes(now)
        if self.probe_state == PROVING and self._initial_probing_deadline() <= now:
            self._mark_tunnel_failed(self._probe_failure_reason(), now)
        if self.probe_state == FAILED or now < self._next_probe_at:
            return []
        return self._start_probe_round(now)

    def record_reply(self, token: bytes, now: float, *, peer_verified: bool) -> None:
        """Record a probe reply; ignore a reply whose token matches no sent probe."""
        is_overdue = token in self._overdue_probes
        sent = (self._overdue_probes if is_overdue else self._probes_in_flight).pop(token, None)
        if sent is None or now - sent[0] > limits.OVERDUE_S:
            return
        sent_at, large = sent
        self.rtt_s = now - sent_at
        self._timeout.add_sample(self.rtt_s)
        if self.probe_state == FAILED and not self._is_lossy:
            self._start_initial_probing(now)
        self._lower_loss_rate(sent_at, now)
        self._send_error = ""
        self._lost_small_probes = 0
        if large or now < self._peer_restart_grace_until:
            self._lost_large_probes = 0
        self._peer_restart_grace_until = -inf
        self._record_peer_probe_result(now, peer_verified=peer_verified)
        self._answered_probe_sizes.add(large)
        if not large:
            if is_overdue and True in self._probe_loss_history:
                self._probe_loss_history.remove(True)
            self._probe_loss_history.append(False)
        if self.probe_state == PROVING and len(self._answered_probe_sizes) == 2 and self._has_acceptable_loss():
            self.probe_state = VERIFIED
            self.unusable_reason = ""
            self._is_lossy = False
            self._local_probes_passed_at = self._next_probe_at = now  # notify the peer immediately

    def record_peer_probe(self, now: float, *, peer_verified: bool) -> None:
        """Record a probe from the peer, which shows that the tunnel works in the inbound direction."""
        self._record_peer_probe_result(now, peer_verified=peer_verified)
        if (
            self.probe_state == FAILED
            and not self._is_lossy
            and now - self._tunnel_failed_at >= limits.PROBE_INTERVAL_S
        ):
            self._start_initial_probing(now)

    def record_send_error(self, token: bytes, error: str) -> None:
        """Record why a probe could not be sent. The probe counts as lost after the normal timeout."""
        if token in self._probes_in_flight:
            self._send_error = error

    def record_sent_bytes(self, total: int) -> None:
        """Record the kernel's byte counter of the tunnel, once per `CHECK_INTERVAL_S`, to detect an idle tunnel.

        Probes always advance the counter. Otherwise it was reset or could not be read, and the tunnel may be busy.
        """
        self._is_idle = 0 < total - self._sent_bytes <= limits.IDLE_SENT_BYTES
        self._sent_bytes = total

    def set_peer_unreachable(self, now: float, *, suspended: bool) -> None:
        """Record whether the peer's router is down. Reset the count of lost probes when that router returns."""
        if suspended == self._is_peer_unreachable:
            return
        self._is_peer_unreachable = suspended
        self._probes_in_flight.clear()
        self._overdue_probes.clear()
        self._probe_loss_history.clear()
        self._lost_small_probes = 0
        self._lost_large_probes = 0
        self._next_probe_at = now
        self._peer_restart_grace_until = -inf if suspended else now + limits.ADOPTED_S
        if self.probe_state == PROVING:
            self._initial_probing_since = now
        if self._peer_probes_passed_at != -inf:
            self._peer_probes_passed_at = now

    def probe_soon(self, now: float) -> None:
        """Send the next probe immediately, because the path may have failed."""
        if self.probe_state == VERIFIED:
            self._next_probe_at = now

    @property
    def timeout_factor(self) -> float:
        """Return the ratio of this peer's adaptive probe timeout to the default probe timeout."""
        return self._timeout.timeout_factor

    def record_peak_rtt(self, peak_rtt_s: float) -> None:
        """Adapt the probe timeout to the peer's latency, as measured by messages outside the tunnel."""
        self._timeout.add_sample(peak_rtt_s)

    def retry_now(self, now: float) -> None:
        """Start probing a failed tunnel again now, without waiting for the backoff."""
        if self.probe_state == FAILED:
            self._start_initial_probing(now)

    # -- work -----------------------------------------------------------------------------------------------------

    def _lower_loss_rate(self, sent_at: float, now: float) -> None:
        """Add a reply to the loss rate. If the reply ends an outage, discard the losses of that outage."""
        if self.probe_state != VERIFIED:
            self.loss_rate = 0.0
            self._outage_ended_at = sent_at
        elif self._lost_small_probes >= limits.OUTAGE_PROBES or now < self._peer_restart_grace_until:
            self.loss_rate = self._loss_rate_at_last_reply
            self._outage_ended_at = sent_at
        self.loss_rate -= self.loss_rate * limits.LOSS_WEIGHT
        self._loss_rate_at_last_reply = self.loss_rate

    def _extend_timeouts_after_stall(self, late_s: float) -> None:
        """Extend the probe timeouts after this process has stalled, because unread replies may be in the socket."""
        if late_s <= limits.STALLED_S:
            return
        self._probes_in_flight = {
            token: (sent_at + late_s, large) for token, (sent_at, large) in self._probes_in_flight.items()
        }
        self._initial_probing_since += late_s
        self._peer_restart_grace_until += late_s
        self._peer_probes_passed_at += late_s

    def _peer_probe_pass_expires_at(self) -> float:
        """Return the expiry time of the peer's latest report that it has verified this tunnel."""
        return self._peer_probes_passed_at + limits.PEER_FRESH_S * max(
            self.probe_interval_factor, self._timeout.timeout_factor
        )

    def _initial_probing_deadline(self) -> float:
        """Return the time at which the verification of a new tunnel times out."""
        longer_s = limits.PROBES_STEADY * limits.PROVE_INTERVAL_S if self._is_lossy else 0.0
        return self._initial_probing_since + (limits.PROVE_S + longer_s) * self._timeout.timeout_factor

    def _start_probe_round(self, now: float) -> list[ProbeToSend]:
        self._rounds_since_large_probe += 1
        large_every = limits.IDLE_LARGE_EVERY if self._is_idle else limits.LARGE_EVERY
        sizes = [False]
        if self.probe_state == PROVING or self._lost_large_probes or self._rounds_since_large_probe >= large_every:
            self._rounds_since_large_probe = 0
            sizes.append(True)
        is_stale = now - self._peer_probes_passed_at > limits.PEER_FRESH_S * self.probe_interval_factor
        is_fast = self.probe_state == PROVING or self._lost_small_probes > 0 or self._lost_large_probes > 0 or is_stale
        self._next_probe_at = now + self._fast_probe_interval_s() if is_fast else self._next_periodic_probe_at(now)
        requests = [ProbeToSend(self._random_bytes(TOKEN_BYTES), large) for large in sizes]
        self._probes_in_flight |= {request.nonce: (now, request.is_large) for request in requests}
        return requests

    def _next_periodic_probe_at(self, now: float) -> float:
        """Return the time of the next periodic probe through a tunnel that is in use."""
        interval_s = limits.PROBE_INTERVAL_S * self.probe_interval_factor * (1 + limits.PROBE_SLACK)
        slot_s = max(slot_s for slot_s in self._slots_s if slot_s <= interval_s)
        return (now + interval_s) // slot_s * slot_s

    def _fast_probe_interval_s(self) -> float:
        """Return the short probe interval, which applies while a tunnel is being verified or is losing probes.

        During verification, the interval doubles with each lost probe. The interval also grows with the number of peers
        and with the peer's RTT, so that probes do not overload hosts that start at the same time.
        """
        backs_off = self.probe_state == PROVING and not self._is_lossy
        doublings = min(self._lost_small_probes, limits.MAX_DOUBLINGS) if backs_off else 0
        return (
            limits.PROVE_INTERVAL_S
            * (1 << doublings)
            * max(self._timeout.timeout_factor, self.probe_interval_factor / limits.FAST_INTERVAL_RATIO)
        )

    def _count_lost_probes(self, now: float) -> None:
        for token in [
            token for token, (sent_at, _) in self._overdue_probes.items() if sent_at + limits.OVERDUE_S <= now
        ]:
            del self._overdue_probes[token]
        lost = [
            token for token, (sent_at, _) in self._probes_in_flight.items() if sent_at + self._timeout.timeout_s <= now
        ]
        for token in lost:
            self._overdue_probes[token] = self._probes_in_flight.pop(token)
            sent_at, large = self._overdue_probes[token]
            if large:
                self._lost_large_probes += 1
            else:
                self._lost_small_probes += 1
                self._probe_loss_history.append(True)
            if sent_at >= self._outage_ended_at:
                self.loss_rate += (1.0 - self.loss_rate) * limits.LOSS_WEIGHT
        if lost:
            self._next_probe_at = min(self._next_probe_at, now + self._fast_probe_interval_s())
        if self.probe_state != VERIFIED or now < self._peer_restart_grace_until:
            return
        if self._lost_small_probes >= limits.LOST_PROBES:
            self._mark_tunnel_failed(self._send_error or NO_LONGER_ANSWERED, now)
        elif self._lost_large_probes >= limits.LOST_PROBES:
            self._mark_tunnel_failed(LARGE_DROPPED, now)
        elif sum(self._probe_loss_history) >= limits.MANY_LOST:
            self._mark_tunnel_failed(
                f"{sum(self._probe_loss_history)} of the latest {len(self._probe_loss_history)} probes were lost", now
            )

    def _has_acceptable_loss(self) -> bool:
        """Return whether the tunnel's packet loss is acceptable."""
        return not self._is_lossy or (
            len(self._probe_loss_history) >= limits.PROBES_STEADY and sum(self._probe_loss_history) <= limits.FEW_LOST
        )

    def _probe_failure_reason(self) -> str:
        if self._send_error:
            return self._send_error
        if self._is_lossy and False in self._probe_loss_history:
            return f"{sum(self._probe_loss_history)} of the latest {len(self._probe_loss_history)} probes were lost"
        if not self._answered_probe_sizes:
            return NEVER_ANSWERED
        return (
            NO_LONGER_ANSWERED
            if self._lost_small_probes > 1 or False not in self._answered_probe_sizes
            else LARGE_DROPPED
        )

    def _mark_tunnel_failed(self, reason: str, now: float) -> None:
        if now - self._local_probes_passed_at >= limits.STEADY_S:
            self._backoff_s = limits.FIRST_RETRY_S
        if self.probe_state == VERIFIED:
            self._is_lossy = sum(self._probe_loss_history) >= limits.MANY_LOST
        self.probe_state = FAILED
        self.unusable_reason = reason
        self._local_probes_passed_at = inf
        self._probes_in_flight.clear()
        self._tunnel_failed_at = now
        self._retry_at = now + self._backoff_s
        self._peer_probes_passed_at = -inf
        self._backoff_s = min(2 * self._backoff_s, limits.MAX_RETRY_S)

    def _start_initial_probing(self, now: float) -> None:
        self.probe_state = PROVING
        self._answered_probe_sizes.clear()
        self._probe_loss_history.clear()
        self._lost_small_probes = 0
        self._lost_large_probes = 0
        self._send_error = ""
        self._next_probe_at = self._initial_probing_since = now

    def _record_peer_probe_result(self, now: float, *, peer_verified: bool) -> None:
        self._peer_probes_passed_at = now if peer_verified else -inf
