"""The replicated state of notifications, read by kind, and the writes that keep it consistent. No I/O."""

from collections.abc import Collection, Iterator, Mapping

from weave.api.presence import HostState
from weave.controllers.lww import LwwMap
from weave.controllers.presence.view import Presence
from weave.features.notify.gossip import (
    ABSENCE,
    MAX_MESSAGES_PER_HOUR,
    PAUSE_KEY,
    SENT,
    Absence,
    EntryKey,
    Incident,
    Pause,
    Receiver,
    SentLog,
    Value,
    Write,
)
from weave.model.names import PeerName

RATE_WINDOW_S = 3600


class NotifyState(LwwMap[EntryKey, Value]):
    """The entries of all hosts."""

    def receivers(self) -> dict[str, Receiver]:
        """Return the receivers by name."""
        return self._values_of(Receiver)

    def incidents(self, receiver: str | None = None) -> dict[str, Incident]:
        """Return the open incidents of one receiver, or of all receivers, by ID."""
        return {
            id_: incident
            for id_, incident in self._values_of(Incident).items()
            if receiver in (None, incident.receiver)
        }

    def hosts_with_incidents(self) -> set[PeerName]:
        """Return the hosts whose removal would end an incident."""
        return {peer for incident in self.incidents().values() for peer in incident.subject.peers}

    def absences(self) -> dict[PeerName, Absence]:
        """Return the hosts that are unreachable on purpose."""
        return {PeerName(peer): absence for peer, absence in self._values_of(Absence).items()}

    def remaining_pause_s(self, unix_time: float) -> float:
        """Return the time until `weave notify pause` ends."""
        pause = self.get(PAUSE_KEY)
        return max(pause.until - unix_time, 0) if isinstance(pause, Pause) else 0

    def recent_messages(self, receiver: str, unix_time: float) -> list[int]:
        """Return the times of the last hour's messages. A sender whose clock was far ahead blocks no message."""
        log = self.get((SENT, receiver))
        times = log.times if isinstance(log, SentLog) else ()
        return sorted(sent_at for sent_at in times if abs(unix_time - sent_at) < RATE_WINDOW_S)

    def remaining_rate_limit_s(self, receiver: str, unix_time: float) -> float:
        """Return the time until the rate limit allows a message to a receiver."""
        times = self.recent_messages(receiver, unix_time)
        return times[0] + RATE_WINDOW_S - unix_time if len(times) >= MAX_MESSAGES_PER_HOUR else 0

    def list_orphans(self) -> list[EntryKey]:
        """Return the entries that belong to a removed receiver. Without receivers, all entries are orphans."""
        receivers = self.receivers()

        def is_orphan(name: str, value: Value) -> bool:
            if isinstance(value, Incident):
                return value.receiver not in receivers
            return name not in receivers if isinstance(value, SentLog) else not receivers

        return sorted(key for key, value in self.live_values().items() if is_orphan(key[1], value))

    def plan_absences(self, presence: Presence, drained: Collection[PeerName]) -> Iterator[Write]:
        """Yield the writes that record each absence for as long as an incident could be opened or ended by it."""
        recorded = self.absences()
        with_incident = self.hosts_with_incidents()
        removed = presence.in_state(HostState.REMOVED).union(peer for peer in recorded if recorded[peer].is_removed)
        desired: Mapping[PeerName, Absence] = {
            peer: Absence(is_removed=peer in removed)
            for peer in {*recorded, *drained, *removed} - presence.connected
            if peer in with_incident or peer not in removed
        }
        for peer in sorted({*recorded, *desired}):
            if desired.get(peer) != recorded.get(peer):
                yield (ABSENCE, peer), desired.get(peer)

    def _values_of[V: Value](self, kind: type[V]) -> dict[str, V]:
        values = self.live_values()
        return {key[1]: value for key in sorted(values) if isinstance(value := values[key], kind)}
