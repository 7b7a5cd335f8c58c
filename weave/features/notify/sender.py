"""The state machine that elects the sender, schedules its rounds, and turns their surveys into messages. No I/O.

    fault found ──HOLD_S──> message, incident opened ... found well ──HOLD_S──> all-clear, incident deleted

Each receiver has its own sender: the reachable host with the lowest penalty, and then the lowest peer name. A host
whose delivery fails takes a penalty above all others, and so yields to the next host.

An incident is written only after its message was delivered. So a message is the difference between a survey and the
replicated incidents: no queue exists, and a new sender needs only its own checks.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from math import ceil, inf
from random import Random
from typing import NamedTuple

from weave.api.diagnosis.findings import Subject
from weave.api.monitoring.notify import ReceiverFormat
from weave.features.notify import messages
from weave.features.notify.gossip import (
    INCIDENT,
    MAX_MESSAGES_PER_HOUR,
    MAX_PENALTY,
    SENT,
    Advertisement,
    Incident,
    Receiver,
    SentLog,
    Write,
)
from weave.features.notify.state import NotifyState
from weave.features.notify.survey import FaultKey, Survey
from weave.model.names import PeerName

HOLD_S = 45.0
"""How long a fault or a recovery must last. A restart of a router or a container is shorter."""
INTERVAL_S = HOLD_S
"""The longest interval of rounds. A round takes up to 30 s, so a message follows its fault within two minutes."""
MIN_HOLD_S = 20.0
"""A change of this age joins a message that is due, because the hosts behind one link are not lost at the same time."""
DEBOUNCE_S = 5.0
"""The delay from a change of a host or a container to the round."""
MIN_INTERVAL_S = 20.0
"""The shortest interval of the rounds that changes trigger, and the first backoff after a failed delivery."""
MAX_BACKOFF_S = 300.0
PENALTY_S = 1800.0
"""How long a host yields after a failed delivery. It must exceed the longest backoff."""


class Instant(NamedTuple):
    """One moment on both clocks. The timers are local; only the times in gossip are Unix times."""

    monotonic: float
    unix: float

    def unix_time_of(self, monotonic: float) -> int:
        """Convert an earlier time to Unix time."""
        return max(round(self.unix - (self.monotonic - monotonic)), 0)


@dataclass(frozen=True, slots=True)
class Failure:
    """The last delivery of this host to a receiver, if it has failed."""

    reason: str
    failed_at: float
    backoff_s: float
    penalty: int


@dataclass(frozen=True, slots=True)
class Delivery:
    """A message or a heartbeat, and the writes that follow its delivery."""

    name: str
    receiver: Receiver
    lines: tuple[str, ...] = ()
    writes: tuple[Write, ...] = ()


def elect_sender(receiver: str, advertisements: Mapping[PeerName, Advertisement]) -> PeerName | None:
    """Return the host that sends to a receiver; None if no host advertises the receiver."""
    candidates = [(penalties[receiver], peer) for peer, penalties in advertisements.items() if receiver in penalties]
    return min(candidates)[1] if candidates else None


def _key_of(incident: Incident) -> FaultKey:
    return FaultKey.of(incident.subject, incident.code)


class Sender:
    """The role of this host. Call `elect` after each change, and run a round at `deadline`."""

    def __init__(self, local_peer: PeerName, state: NotifyState, rng: Random) -> None:
        self.failures: dict[str, Failure] = {}
        self.advertisements: Mapping[PeerName, Advertisement] = {local_peer: {}}
        """The advertisements of the reachable hosts, including this host."""
        self.elected_for: list[str] = []
        """The receivers whose sender is this host."""
        self._local_peer = local_peer
        self._state = state
        self._rng = rng
        self._last_survey = Survey()
        self._failing_since: dict[FaultKey, float] = {}
        self._well_since: dict[str, float] = {}
        """By the ID of an open incident."""
        self._takes_over = False
        """Another host has failed to deliver a message, so the faults of the first round have already lasted."""
        self._last_round_at = -inf
        self._next_round_at = inf
        self._triggered_round_at = inf

    def elect(self, remote: Mapping[PeerName, Advertisement], now: float) -> None:
        """Update this host's advertisement, and elect the senders among this host and the reachable hosts."""
        receivers = self._state.receivers()
        self.failures = {
            name: failure
            for name, failure in self.failures.items()
            if name in receivers and now < failure.failed_at + PENALTY_S
        }
        local = {name: self.failures[name].penalty if name in self.failures else 0 for name in receivers}
        self.advertisements = {**remote, self._local_peer: local}
        before = set(self.elected_for)
        self.elected_for = [name for name in receivers if elect_sender(name, self.advertisements) == self._local_peer]
        if not self.elected_for:  # without rounds, this host cannot know whether a change lasts
            self._last_survey, self._failing_since, self._well_since = Survey(), {}, {}
            self._next_round_at = self._triggered_round_at = inf
        elif not before.issuperset(self.elected_for):
            messaged = [name for name in self.elected_for if receivers[name].format is not ReceiverFormat.HEARTBEAT]
            self._takes_over = not before and any(row.get(name) for row in remote.values() for name in messaged)
            self.record_change(now)

    def record_change(self, now: float) -> None:
        """Schedule a round, because a host, a container or a setting has changed."""
        if self.elected_for:
            due = max(now + DEBOUNCE_S, self._last_round_at + MIN_INTERVAL_S)
            self._triggered_round_at = min(self._triggered_round_at, due)

    def is_round_due(self, now: float) -> bool:
        """Return whether this host must check the network."""
        return now >= min(self._next_round_at, self._triggered_round_at)

    def deadline(self) -> float:
        """Return the time of the next round, or of the end of a penalty."""
        penalty_ends = [failure.failed_at + PENALTY_S for failure in self.failures.values()]
        return min(self._next_round_at, self._triggered_round_at, *penalty_ends)

    def begin_round(self, now: float) -> None:
        """Record the start of a check. A change during the check triggers another round."""
        self._last_round_at, self._triggered_round_at = now, inf
        self._next_round_at = now + INTERVAL_S

    def finish_round(self, survey: Survey, now: Instant) -> list[Delivery]:
        """Return the deliveries that are due, and schedule a round for those that must wait."""
        survey.keep_forgotten_hosts(self._last_survey)
        self._last_survey, began_at = survey, self._last_round_at
        self._failing_since = self._date_faults(survey, began_at - HOLD_S if self._takes_over else began_at)
        self._takes_over = False
        self._well_since = {
            id_: self._well_since.get(id_, began_at)
            for id_, incident in self._state.incidents().items()
            if survey.outcome_of(incident) is not None
        }
        receivers = self._state.receivers()
        return [*filter(None, (self._plan(name, receivers[name], survey, now) for name in self.elected_for))]

    def record_failure(self, name: str, reason: str, now: float) -> None:
        """Yield to the next host, and retry with backoff if there is none."""
        previous = self.failures.get(name)
        backoff_s = MIN_INTERVAL_S if previous is None else min(2 * previous.backoff_s, MAX_BACKOFF_S)
        highest = max(penalties.get(name, 0) for penalties in self.advertisements.values())
        self.failures[name] = Failure(reason, now, backoff_s, min(highest + 1, MAX_PENALTY))
        self._schedule_round(now + backoff_s)

    def clear_failure(self, name: str) -> None:
        """End the penalty, because a delivery has succeeded or the receiver has changed."""
        self.failures.pop(name, None)

    def _date_faults(self, survey: Survey, began_at: float) -> dict[FaultKey, float]:
        """Return since when each fault lasts. A subject whose cause changes in each round still gets a message."""
        settled = survey.faults.keys() | map(_key_of, self._state.incidents().values())
        replaced = {key.subject: since for key, since in self._failing_since.items() if key not in settled}
        return {key: self._failing_since.get(key, replaced.get(key.subject, began_at)) for key in survey.faults}

    def _schedule_round(self, due: float) -> None:
        self._next_round_at = min(self._next_round_at, due)

    def _plan(self, name: str, receiver: Receiver, survey: Survey, now: Instant) -> Delivery | None:
        failure = self.failures.get(name)
        wait_s = 0.0 if failure is None else failure.failed_at + failure.backoff_s - now.monotonic
        if receiver.format is ReceiverFormat.HEARTBEAT:
            return Delivery(name, receiver) if self._is_due([], wait_s, now) else None
        incidents = self._state.incidents(name)
        reported = {*map(_key_of, incidents.values())}
        opened = {key: since for key, since in self._failing_since.items() if key not in reported}
        ended = {id_: since for id_, since in self._well_since.items() if id_ in incidents}
        wait_s = max(
            wait_s, self._state.remaining_pause_s(now.unix), self._state.remaining_rate_limit_s(name, now.unix)
        )
        if not (opened or ended) or not self._is_due([*opened.values(), *ended.values()], wait_s, now):
            return None
        changes = [self._open(name, key, survey, now) for key in opened if self._joins(opened[key])]
        changes += self._end({id_: incidents[id_] for id_ in ended if self._joins(ended[id_])}, survey, now)
        lines = [*dict.fromkeys(line for line, _ in changes)]
        sent = SentLog((*self._state.recent_messages(name, now.unix), ceil(now.unix)))
        if len(sent.times) == MAX_MESSAGES_PER_HOUR:
            lines.append(messages.RATE_LIMIT_NOTICE)
        return Delivery(name, receiver, tuple(lines), (((SENT, name), sent), *(write for _, write in changes)))

    def _is_due(self, changed_at: Iterable[float], wait_s: float, now: Instant) -> bool:
        """Return whether the oldest change has lasted, and no wait remains. Otherwise schedule a round for then."""
        held_until = min(changed_at, default=-inf) + HOLD_S
        if held_until <= self._last_round_at and wait_s <= 0:
            return True
        self._schedule_round(max(held_until, now.monotonic + wait_s))
        return False

    def _joins(self, changed_at: float) -> bool:
        """Return whether a change is old enough for a message that is due. Otherwise schedule its own round."""
        if changed_at + MIN_HOLD_S <= self._last_round_at:
            return True
        self._schedule_round(changed_at + HOLD_S)
        return False

    def _open(self, name: str, key: FaultKey, survey: Survey, now: Instant) -> tuple[str, Write]:
        fault, began_at = survey.faults[key], now.unix_time_of(self._failing_since[key])
        incident = Incident(name, key.subject, fault.display_name, fault.finding.code, began_at)
        return messages.describe_fault(fault), ((INCIDENT, self._rng.randbytes(8).hex()), incident)

    def _end(self, incidents: Mapping[str, Incident], survey: Survey, now: Instant) -> Iterator[tuple[str, Write]]:
        """Yield the all-clears. If several partitions have opened an incident for one name, the oldest counts."""
        lines: dict[tuple[Subject, str], str] = {}
        for id_, incident in sorted(incidents.items(), key=lambda pair: pair[1].began_at):
            outcome = survey.outcome_of(incident)
            assert outcome is not None
            duration_s = now.unix_time_of(self._well_since[id_]) - incident.began_at
            line = messages.describe_all_clear(incident.display_name, outcome, duration_s)
            yield lines.setdefault((incident.subject, incident.display_name), line), ((INCIDENT, id_), None)
